"""Incidents that clients cause. The job and the bench `incidents` both run them."""
