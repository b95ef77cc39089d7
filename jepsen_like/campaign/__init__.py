"""Campaigns on real processes: every fault on fresh clusters, with a verdict on each stage.

Start with `testrun.py`: one cluster, its workloads and one fault. `stages.py` turns a test run into
a result, using `checks.py`. `plan.py` and `runner.py` arrange stages into a campaign, which
`report/` presents. `control/`, `fanout.py` and `upgrades.py` are commands with a test run of their
own; `idle_cost.py` and `migrate.py` use only the cluster and the clients. These five share
the options and the result table of `experiment.py`.
"""
