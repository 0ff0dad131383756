-- The transaction of pgbench. The last line runs only after the server has acknowledged COMMIT.
\set number :number + 1
BEGIN;
INSERT INTO commits VALUES (:run, :client_id, :number)
    RETURNING current_setting('example.server') AS server \gset
COMMIT;
\shell echo acknowledged :server :run :client_id :number
