package StandIns;

# Replaces the parts of a Proxmox VE node that are not written in Perl, so that Proxmox's commands run on
# Debian: the cluster file system, systemd, the compiled libraries and the extensions of Proxmox's QEMU.
# None of them handles a disk. Load it before any module of Proxmox.

use strict;
use warnings;

use JSON::PP;
use Sys::Syslog;

BEGIN {
    # The tested commands load these modules, but do not call them.
    my @unused = qw(
        PVE::IPCC PVE::RADOS PVE::RS::Firewall::SDN PVE::RS::NVML PVE::RS::SDN PVE::RS::SDN::Fabrics
        PVE::RS::TFA Proxmox::RS::CalendarEvent Proxmox::RS::Notify
        PVE::RS::ResourceScheduling::Dynamic PVE::RS::ResourceScheduling::Static
        PVE::API2::LXC PVE::API2::LXC::Status PVE::LXC PVE::LXC::Config
    );
    $INC{ s{::}{/}gr . '.pm' } = __FILE__ for @unused;
}

use PVE::Cluster::IPCConst;
use PVE::QMPClient;
use PVE::Systemd;

sub guests {
    my %guests = map { m{([^/]+)/qemu-server/(\d+)\.conf$} ? ($2 => { node => $1, type => 'qemu' }) : () }
        glob('/etc/pve/nodes/*/qemu-server/*.conf');
    return \%guests;
}

sub nodes {
    return { map { m{(p(\d))$} ? ($1 => { id => $2, ip => "127.0.0.$2", online => 1 }) : () } glob('/etc/pve/nodes/*') };
}

# The cluster file system is a directory that the nodes share. Its replies have no versions, which
# keeps Proxmox from caching them.
sub PVE::IPCC::ipcc_send_rec {
    my ($request, $argument) = @_;
    my $reply = '';
    if ($request == CFS_IPC_GET_CONFIG) {
        open(my $file, '<', '/etc/pve/' . unpack('Z*', $argument)) or return undef;
        $reply = do { local $/; <$file> };
    } elsif ($request == CFS_IPC_GET_FS_VERSION) {
        $reply = encode_json({ starttime => 1 });
    } elsif ($request == CFS_IPC_GET_CLUSTER_INFO) {
        $reply = encode_json({ cluster => { name => 'test', quorate => 1 }, nodelist => nodes() });
    } elsif ($request == CFS_IPC_GET_GUEST_LIST) {
        $reply = encode_json({ ids => guests() });
    }
    $! = 0;
    return $reply;
}

no warnings qw(redefine prototype);

*Sys::Syslog::setlogsock = sub { };
*PVE::Systemd::enter_systemd_scope = sub { };
*PVE::Systemd::wait_for_unit_removed = sub { };

# The filter `zeroinit` only spares the writing of zeros, so a plain layer can take its place.
sub without_zeroinit {
    my ($node) = @_;
    return if ref($node) ne 'HASH';
    $node->{driver} = 'raw' if ($node->{driver} // '') eq 'zeroinit';
    without_zeroinit($node->{file});
}

# A snapshot without the memory only pauses the machine.
my %PLAIN_COMMANDS = ('savevm-start' => 'stop', 'savevm-end' => 'cont', 'query-savevm' => 'query-status');

my $send = \&PVE::QMPClient::cmd;
*PVE::QMPClient::cmd = sub {
    my $command = $_[2];
    $command->{execute} = $PLAIN_COMMANDS{ $command->{execute} } // $command->{execute};
    without_zeroinit($command->{arguments});
    goto &$send;
};

1;
