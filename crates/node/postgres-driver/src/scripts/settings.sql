SELECT json_build_object(
    'isReadOnly', pg_is_in_recovery(),
    'keptLimits', current_setting('pontoon.kept_limits', true),
    'hasTablespaces', EXISTS (SELECT FROM pg_tablespace WHERE spcname !~ '^pg_'),
    'hasLogicalSlots', EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary),
    'otherSlots', (SELECT count(*) FROM pg_replication_slots WHERE slot_name !~ '^pontoon_' AND NOT temporary),
    'retainedBytes', CASE WHEN pg_is_in_recovery() THEN 0 ELSE (SELECT
        greatest(max(pg_current_wal_flush_lsn() - restart_lsn), 0)
        FROM pg_replication_slots WHERE slot_name ~ '^pontoon_link_') END,
    'file', encode(pg_read_binary_file('postgresql.auto.conf', 0, 262144, true), 'escape'),
    'server', (SELECT json_object_agg(name, json_build_object('value', setting, 'source', source))
        FROM pg_settings WHERE name IN ('archive_mode', 'fsync', 'full_page_writes', 'hba_file',
            'max_replication_slots', 'max_slot_wal_keep_size', 'max_wal_senders', 'primary_conninfo',
            'primary_slot_name', 'promote_trigger_file', 'recovery_target', 'recovery_target_lsn',
            'recovery_target_name', 'recovery_target_time', 'recovery_target_xid', 'restart_after_crash',
            'restore_command', 'ssl', 'synchronous_commit', 'synchronous_standby_names', 'wal_level')),
    'commitModes', ARRAY(SELECT json_build_object('role', rolname, 'database', datname,
            'value', split_part(entry, '=', 2))
        FROM pg_db_role_setting
            LEFT JOIN pg_roles ON pg_roles.oid = setrole
            LEFT JOIN pg_database ON pg_database.oid = setdatabase,
            unnest(setconfig) AS entry
        WHERE entry LIKE 'synchronous\_commit=%' ORDER BY rolname, datname LIMIT 1000));
