"""What-ifs: edits of `coe.yaml` in memory, priced side by side without spending any error budget.

edits        from KEY=VALUE to the edited settings
machines     the edits of prices and quotas
variant      the project with those settings, and its stages
forecast     the cascades that it could certify
outlook      its chance to pass, and the range of its price
titles       its name in words
comparison   one row for each variant
"""
