"""Every damage and every power cut on a small log, in memory, one after the other."""
