-- Always true. The server ends the transaction if its client freezes, which would keep the mark locked. A session's own limit
-- stays, unless it is a hosted database's default of many hours. A client that freezes while it receives a result is not idle,
-- so its socket gets the same limit.
set_config('tcp_user_timeout',
    CASE WHEN current_setting('idle_in_transaction_session_timeout')::interval BETWEEN '1ms' AND '1h'
         THEN current_setting('idle_in_transaction_session_timeout')
         ELSE set_config('idle_in_transaction_session_timeout', '30s', true) END,
    true) IS NOT NULL
