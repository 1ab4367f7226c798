"""The OpenStack Cinder volume driver for Shoal."""
