-- Always true. The server ends the transaction if its client freezes, which would keep the mark locked. A session's own limit
-- stays, unless it is a hosted database's default of many hours.
CASE WHEN current_setting('idle_in_transaction_session_timeout')::interval BETWEEN '1ms' AND '1h' THEN true
     ELSE set_config('idle_in_transaction_session_timeout', '30s', true) IS NOT NULL END
