"""PostgreSQL failover through DifATo. Start reading at `scenario.py`."""
