"""The logic of a route: cheap models answer once their agreement has proved safe on the route's own traffic.

The main modules, in reading order:

    config          a route's entry in coe.yaml
    answers         compares replies, by the rule that `comparable` chooses for their request
    tasks           assigns each request to a task
    decision        describes how one request is answered
    state           makes that decision, and receives the replies; its stored fields are in `route_data`
    evidence        turns replies into costs (`request_costs`), questions (`judge_queue`) and counts
    proof           the counts of one task, and their confidence bounds
    verdict         decides what these bounds allow, and `transitions` changes the task's status
    investment      decides how much to spend on each proof, and `progress` reports on that
    money           the bill

All of them are pure. The gateway sends the requests, supplies time and random numbers, and stores the state.
"""
