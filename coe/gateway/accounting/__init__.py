"""The gateway's bill: prices of calls, rent of servers, and retention of clients' records."""
