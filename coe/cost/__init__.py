"""The cost model, price lists, and estimates for hardware that was not measured. Start reading at `model.py`."""
