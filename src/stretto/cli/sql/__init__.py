"""`stretto data sql`: loads the containers of a backup into DuckDB, and prints the results of a query."""
