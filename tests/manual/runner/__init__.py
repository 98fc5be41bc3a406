"""Follows the pages of the manual as a reader would. tests/manual/soak.py explains how to write a scenario."""
