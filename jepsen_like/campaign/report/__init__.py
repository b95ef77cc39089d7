"""Results of campaigns, written down, and the page that shows them."""
