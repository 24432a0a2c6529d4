"""Python holders under `leasehold supervise`, 5 ms from their store."""

import os
import subprocess
from contextlib import closing

import pytest
from support import LIMIT, TTL, Proxy

import leasehold_lock as lh


def test_a_supervisor_forces_out_only_the_overdue_holder(server_url, name, tmp_path):
    action = "ill_after = '200ms'\nask = '200ms'\nforce = true\n"
    (rules := tmp_path / "rules.toml").write_text(
        f"every = '100ms'\n[[rule]]\nprefix = '{name}/'\nrenewed_within = '2s'\n{action}"
        f"[[rule]]\nprefix = '{name}/overdue'\nheld_at_most = '3s'\n{action}"
    )
    command = [os.environ["LEASEHOLD_TEST_CLI"], "--store", server_url, "supervise", rules]
    with Proxy(server_url, latency=0.005) as proxy, closing(lh.Client(proxy.url)) as client:
        token = client.lock(f"{name}/detached").acquire_detached(600)
        healthy, overdue = (
            client.lock(f"{name}/{each}", ttl=2 * TTL).acquire() for each in ("ok", "overdue")
        )
        with subprocess.Popen(command) as supervisor:
            try:
                assert overdue.wait_lost(LIMIT)
            finally:
                supervisor.kill()
        with pytest.raises(lh.Lost, match="held for"):
            overdue.release()
        healthy.release()
        client.release_detached(f"{name}/detached", token)
