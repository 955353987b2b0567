PREPARE observe AS SELECT json_build_object(
    'process', pg_read_file('/proc/' || $1::int || '/stat'),
    'term', pg_read_file('pontoon-term', 0, 32, true),
    'settings', encode(pg_read_binary_file('postgresql.auto.conf', 0, 262144, true), 'escape'),
    'role', CASE WHEN pg_is_in_recovery() THEN json_build_object('readOnly', json_build_object(
        'hasUpstream', current_setting('primary_conninfo') <> ''
            OR EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'walreceiver'),
        -- Both times are equal until the first message has arrived.
        'isStreaming', EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming'
            AND last_msg_send_time <> last_msg_receipt_time
            AND last_msg_receipt_time > clock_timestamp() - interval '3 seconds'),
        'waitsForWal', EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'startup'
            AND wait_event IN ('RecoveryRetrieveRetryInterval', 'RecoveryWalStream')),
        'isPaused', pg_is_wal_replay_paused(),
        'received', pg_last_wal_receive_lsn() - '0/0',
        'replayed', pg_last_wal_replay_lsn() - '0/0'))
    ELSE json_build_object('writable', json_build_object(
        'inserted', pg_current_wal_insert_lsn() - '0/0',
        'flushed', pg_current_wal_flush_lsn() - '0/0',
        'promotedAt', pg_last_wal_replay_lsn() - '0/0',
        'segmentBytes', pg_size_bytes(current_setting('wal_segment_size')),
        'hasFsync', current_setting('fsync')::boolean,
        'waitsForDisk', EXISTS (SELECT FROM pg_stat_activity WHERE wait_event_type IN ('IO', 'LWLock')
            AND lower(wait_event) IN ('walwrite', 'walsync', 'walinsert')),
        'hasSlot', EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $2::text
            AND restart_lsn IS NOT NULL AND wal_status <> 'lost'),
        'intruder', (SELECT coalesce(usename::text, '') FROM pg_stat_replication
            WHERE usename IS DISTINCT FROM 'pontoon_replication'
                AND (sync_priority > 0 OR lower(application_name) = $2::text) LIMIT 1),
        'sender', (SELECT json_build_object('isStreaming', state = 'streaming', 'replyTime', reply_time,
                'flushed', flush_lsn - '0/0', 'replayed', replay_lsn - '0/0')
            FROM pg_stat_replication
            WHERE application_name = $2::text AND usename = 'pontoon_replication'
                AND flush_lsn IS NOT NULL AND replay_lsn IS NOT NULL
            ORDER BY backend_start DESC LIMIT 1)))
    END);
