"""Users, their rights and their quotas."""
