"""Access control: users, their permissions and their quotas."""
