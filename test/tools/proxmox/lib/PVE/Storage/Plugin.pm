package PVE::Storage::Plugin;

# Stands in for Proxmox's base class, which Debian does not package. It has no methods, because those
# of the real one assume files: a method that the plugin fails to override must fail the test.

1;
