"""Campaign results: the JSON file (`result.py`), and its text and HTML reports."""
