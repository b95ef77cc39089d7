"""What works on macOS and Windows, and what is rejected there. These tests run on every system."""
