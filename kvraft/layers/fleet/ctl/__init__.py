"""`kvraft-fleetctl`: what people type to run units on a fleet."""
