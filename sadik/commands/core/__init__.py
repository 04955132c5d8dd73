"""The types that all commands share: table rows, calls, jobs, sessions, arguments and replies."""
