"""Cost reports, statements and the dashboard's figures, as pure functions of a plan and its records.

    records ─► sums/ ─► Usage ─► pricing/ ─► Bill, Comparison ─► findings/ ─► Report ─► views/

    sums/           queries, calls and node time, from a ledger or in a running router
    pricing/        the bill, the baseline on the same traffic, and a statement's lines
    findings/       latency, accuracy, guarantees, the headline and the notes
    summarise.py    these steps in order; start reading here
    live/           the same steps for the dashboard's windows
    views/          text, HTML, plots and FOCUS; JSON is the `Report` itself

Each step imports only earlier ones, and these modules:

    types.py        the fields of a `Report`
    replay.py       an autoscaled fleet under a load, shared with the planner's forecast
    applications.py the same for a user's Ray Serve application
    money.py        a plan's dollars per month
    summary.py      its key figures, with which every view begins
    savings.py      the sources of its planned saving
    formatting.py   numbers, durations and tables as text

`jobs.py` has the estimate and the bill of `coe score`, which serves no plan.
"""
