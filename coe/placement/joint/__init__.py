"""Joint placement: one plan for each of several projects, and the nodes that they share.

Ray may put any replicas together whose reservations fit, and busy processes then get equal turns, whatever they have
reserved. So all processes that share the GPUs of an instance type reserve the same fraction, a *slot*, and likewise on
its vCPUs. Each then has at least its slot in every arrangement, even if all its neighbors are in overload. A project
is simulated in that worst case, which covers any combination of the projects' loads.

    planner.py        the steps
    slots.py          the room that processes take on nodes
    layouts.py        the ways to run one project in slots
    program.py        the integer program that picks a layout for each project, the slots and the nodes
    tenant_plans.py   from a layout to a project's simulated `Plan`
    month.py          the nodes and dollars of several plans over a month
"""
