-- The settlement mark of live message m (E12), which sqlengine scans after the payload.
m.mark_dead_reason, m.settle_time, m.mark_delay_us, m.mark_error, m.mark_reason_code, m.mark_result
