"""What-ifs: edits of `coe.yaml` in memory, priced side by side without spending any error budget.

edits        from KEY=VALUE to the edited settings
machines     the edits of prices and quotas
variant      the project with those settings, and its stages
forecast     the cascades that it could certify
comparison   one row for each variant
"""
