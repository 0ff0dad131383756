"""Starts the replicated database, breaks it, and checks the acknowledged rows."""
