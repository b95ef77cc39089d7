"""The names and forms of a proxy's metrics."""

from kvraft.server.proxy.metrics import FAILED_GETTING, ProxyMetrics


def lines(metrics):
    return metrics.exposition().decode().splitlines()


def test_metrics_without_a_value_are_left_out():
    text = ProxyMetrics().exposition().decode()
    assert "etcd_proxy" not in text
    assert "process_open_fds" in text


def test_handled_and_dropped_requests_are_counted():
    metrics = ProxyMetrics()
    metrics.record_handled(b"GET", b"200", 0.1)
    metrics.record_handled(b"GET", b"200", 0.1)
    metrics.record_handled(b"PUT", b"201", 0.1)
    metrics.record_dropped(b"PUT", FAILED_GETTING)
    shown = lines(metrics)
    assert 'etcd_proxy_handled_total{code="200",method="GET"} 2.0' in shown
    assert 'etcd_proxy_handled_total{code="201",method="PUT"} 1.0' in shown
    dropped = 'etcd_proxy_dropped_total{method="PUT",proxying_error="failed_getting_response"} 1.0'
    assert dropped in shown
    assert not any("_created" in line for line in shown)


def test_durations_are_recorded_in_a_histogram():
    metrics = ProxyMetrics()
    for seconds in (0.0005, 0.0006, 2.048, 3.0):
        metrics.record_handled(b"GET", b"200", seconds)
    name = "etcd_proxy_handling_duration_seconds"
    shown = [line for line in lines(metrics) if line.startswith(name)]
    assert len(shown) == 14 + 2
    assert f'{name}_bucket{{le="0.0005",method="GET"}} 1.0' in shown
    assert f'{name}_bucket{{le="0.001",method="GET"}} 2.0' in shown
    assert f'{name}_bucket{{le="2.048",method="GET"}} 3.0' in shown
    assert f'{name}_bucket{{le="+Inf",method="GET"}} 4.0' in shown
    assert f'{name}_count{{method="GET"}} 4.0' in shown


def test_unknown_methods_share_one_label():
    metrics = ProxyMetrics()
    metrics.record_handled(b"BREW", b"405", 0.1)
    metrics.record_handled(b"WHEN", b"405", 0.1)
    assert 'etcd_proxy_handled_total{code="405",method="OTHER"} 2.0' in lines(metrics)
