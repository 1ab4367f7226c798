package PVE::Storage::Custom::ShoalPlugin;

# The Proxmox VE storage plugin for Shoal (docs/operating/hypervisors.md). It stores nothing, and calls the
# daemon of its own node. A disk is a volume; a template is a volume with the snapshot `base`, through
# which it is read and cloned.

use strict;
use warnings;

use Digest::SHA qw(sha256_hex);
use Fcntl qw(:flock);
use JSON::PP;
use POSIX ();
use Time::HiRes qw(sleep);
use Time::Local qw(timegm);

use PVE::Storage::Custom::Shoal::Client;

use parent qw(PVE::Storage::Plugin);

my ($API_OLDEST, $API_NEWEST) = (10, 15);
my $DEFAULT_SOCKET = '/var/lib/shoal/run/shoal.sock';
my $POLL_TIMEOUT_S = 5;
my $ASK_TIMEOUT_S = 20;
my $PAGE_SIZE = 1000;
my $SECTOR_BYTES = 512;
my $NAME_LENGTH_MAX = 63;
my $BASE_SNAPSHOT = 'base';
my $LOCK_DIR = '/run/lock';
# A stream of this format is the size of a disk, as 8 bytes in little-endian order, and then its content.
my ($STREAM_FORMAT, $HEADER_BYTES) = ('raw+size', 8);
# A device can stay open for a moment after its user has gone.
my ($RELEASE_ATTEMPTS, $RELEASE_PAUSE_S) = (20, 0.25);
my %CURRENT = (usage => 'false', current => 'true');
my $TRUE = JSON::PP::true;

# Configuration.

sub api {
    my $host = PVE::Storage->can('APIVER') ? PVE::Storage::APIVER() : $API_NEWEST;
    return $host >= $API_OLDEST && $host <= $API_NEWEST ? $host : $API_NEWEST;
}

sub type { return 'shoal' }

sub plugindata {
    return {
        content => [{ images => 1, rootdir => 1 }, { images => 1 }],
        format => [{ raw => 1 }, 'raw'],
        'sensitive-properties' => {},
    };
}

# A property that another plugin also declares would keep all of Proxmox's storage code from loading.
sub properties {
    my $text = sub { return { type => 'string', description => $_[0], @_[1 .. $#_] } };
    return {
        'shoal-policy' => $text->('The policy of new volumes.', default => 'default'),
        'shoal-prefix' => $text->(
            'The start of the names of the volumes. Each storage needs its own.',
            pattern => '[a-z0-9][a-z0-9._-]{0,23}',
        ),
        'shoal-socket' => $text->("The daemon's API socket.", default => $DEFAULT_SOCKET),
        'shoal-link-dir' => $text->("The daemon's device.link_dir.", default => '/dev/shoal'),
    };
}

sub options {
    my @optional = qw(shoal-policy shoal-socket shoal-link-dir nodes disable content shared bwlimit);
    return { 'shoal-prefix' => { fixed => 1 }, map { $_ => { optional => 1 } } @optional };
}

# Proxmox would copy the disks of a migrating machine unless the storage is marked as shared.
sub on_add_hook {
    my ($class, $storeid, $scfg) = @_;
    $scfg->{shared} //= 1;
    return undef;
}

my sub socket_of { return $_[0]->{'shoal-socket'} // $DEFAULT_SOCKET }

my sub call {
    my ($scfg, @request) = @_;
    return PVE::Storage::Custom::Shoal::Client->new(socket_of($scfg))->call(@request);
}

my sub url {
    my ($collection, $name, @action) = @_;
    return join('/', '/v1', $collection, PVE::Storage::Custom::Shoal::Client::escape($name), @action);
}

my sub policy { return $_[0]->{'shoal-policy'} // 'default' }

# Names.

# Shoal has no capitals, so `A` becomes `_a`, and `_` becomes `__`. A name that is still invalid is
# hashed, and only the label `pve.name` has the original.
my sub encode {
    my ($prefix, $name) = @_;
    my $plain = $prefix . ($name =~ s/([A-Z_])/_\L$1/gr);
    my $is_valid = $plain =~ /^[a-z0-9][a-z0-9._-]*\z/ && $plain !~ /-part\d+\z/;
    return $plain if $is_valid && length($plain) <= $NAME_LENGTH_MAX;
    return "${prefix}h." . substr(sha256_hex($name), 0, 32);
}

my sub decode {
    my ($prefix, $name, $labels) = @_;
    my $encoded = substr($name, length($prefix));
    return $labels->{'pve.name'} // '' if $encoded =~ /^h\./;
    return $encoded =~ s/_(.)/\U$1/gr;
}

sub parse_volname {
    my ($class, $volname) = @_;
    my ($base, $base_vmid, $name, $kind, $vmid) =
        $volname =~ m{^(?:(base-(\d+)-[^\s/]+)/)?((vm|base)-(\d+)-[^\s/]+)\z}
        or die "unable to parse the Shoal volume name '$volname'\n";
    return ('images', $name, $vmid, $base, $base_vmid, $kind eq 'base' ? 1 : undef, 'raw');
}

my sub volume_of {
    my ($scfg, $volname) = @_;
    return encode($scfg->{'shoal-prefix'}, (__PACKAGE__->parse_volname($volname))[1]);
}

my sub snapshot_of {
    my ($scfg, $volname, $snapname) = @_;
    return volume_of($scfg, $volname) . '@' . encode('pve-', $snapname);
}

# Returns what is attached or cloned for a disk. Several nodes may read a template at once.
my sub source_of {
    my ($scfg, $volname, $snapname) = @_;
    return snapshot_of($scfg, $volname, $snapname) if $snapname;
    my $is_base = (__PACKAGE__->parse_volname($volname))[5];
    return volume_of($scfg, $volname) . ($is_base ? "\@$BASE_SNAPSHOT" : '');
}

my sub device_of {
    my ($scfg, $source) = @_;
    return ($scfg->{'shoal-link-dir'} // '/dev/shoal') . "/$source";
}

sub path {
    my ($class, $scfg, $volname, $storeid, $snapname) = @_;
    my ($vtype, undef, $vmid) = $class->parse_volname($volname);
    my $path = device_of($scfg, source_of($scfg, $volname, $snapname));
    return wantarray ? ($path, $vmid, $vtype) : $path;
}

sub filesystem_path {
    my ($class, $scfg, $volname, $snapname) = @_;
    return $class->path($scfg, $volname, undef, $snapname);
}

# The storage.

sub activate_storage { return 1 }

sub deactivate_storage { return 1 }

sub check_connection {
    my ($class, $storeid, $scfg) = @_;
    return eval { call($scfg, GET => '/v1/whoami', timeout => $POLL_TIMEOUT_S) } ? 1 : 0;
}

sub get_identity {
    my ($class, $scfg) = @_;
    return call($scfg, GET => '/v1/cluster')->{id} . "/$scfg->{'shoal-prefix'}";
}

sub status {
    my ($class, $storeid, $scfg) = @_;
    my $policies = call($scfg, GET => '/v1/capacity', timeout => $POLL_TIMEOUT_S)->{policies};
    my ($space) = grep { $_->{name} eq policy($scfg) } @$policies;
    die "shoal: policy " . policy($scfg) . " does not exist\n" if !$space;
    my ($available, $used) = map { $space->{$_} // 0 } qw(available used);
    return ($available + $used, $available, $used, 1);
}

my sub epoch_of {
    my ($year, $month, $day, $hour, $minute, $second) = $_[0] =~ /(\d+)/g;
    return timegm($second, $minute, $hour, $day, $month - 1, $year);
}

my sub list_all {
    my ($scfg) = @_;
    my %query = (%CURRENT, prefix => $scfg->{'shoal-prefix'}, active => 'true', limit => $PAGE_SIZE);
    my @all;
    while (1) {
        $query{after} = @all ? $all[-1]->{id} : 0;
        my $page = call($scfg, GET => '/v1/volumes', query => \%query, timeout => $POLL_TIMEOUT_S);
        push @all, @$page;
        return @all if @$page < $PAGE_SIZE;
    }
}

sub list_images {
    my ($class, $storeid, $scfg, $vmid, $vollist) = @_;
    my @images;
    for my $volume (list_all($scfg)) {
        my $name = decode($scfg->{'shoal-prefix'}, $volume->{name}, $volume->{labels});
        my ($owner) = $name =~ /^(?:vm|base)-(\d+)-/ or next;
        my $base = $volume->{labels}->{'pve.base'};
        my $volid = "$storeid:" . ($base ? "$base/$name" : $name);
        next if $vollist ? !grep { $_ eq $volid } @$vollist : defined($vmid) && $owner ne $vmid;
        my %image = (volid => $volid, vmid => $owner, format => 'raw', size => $volume->{size});
        push @images, { %image, parent => $base, ctime => epoch_of($volume->{created_at}) };
    }
    return \@images;
}

# Disks.

sub find_free_diskname {
    my ($class, $storeid, $scfg, $vmid) = @_;
    my @volids = map { $_->{volid} } @{ $class->list_images($storeid, $scfg, $vmid) };
    my %is_taken = map { m{[:/](?:vm|base)-$vmid-disk-(\d+)\z} ? ($1 => 1) : () } @volids;
    my $number = 0;
    $number++ while $is_taken{$number};
    return "vm-$vmid-disk-$number";
}

my sub aligned { return int(($_[0] + $SECTOR_BYTES - 1) / $SECTOR_BYTES) * $SECTOR_BYTES }

my sub show {
    my ($scfg, $volume, %options) = @_;
    return call($scfg, GET => url(volumes => $volume), query => \%CURRENT, %options);
}

my sub show_snapshot {
    my ($scfg, $snapshot, %options) = @_;
    return call($scfg, GET => url(snapshots => $snapshot), query => \%CURRENT, %options);
}

# Proxmox reuses names at once. This query keeps a delayed request from the next volume or snapshot.
my sub same_as { return { if_id => $_[0]->{id} } }

sub alloc_image {
    my ($class, $storeid, $scfg, $vmid, $format, $name, $size_kib) = @_;
    die "unsupported format '$format'\n" if $format ne 'raw';
    $name ||= $class->find_free_diskname($storeid, $scfg, $vmid);
    die "illegal name '$name'; it must be 'vm-$vmid-*'\n" if $name !~ /^vm-$vmid-/;
    my %volume = (name => volume_of($scfg, $name), size => $size_kib * 1024);
    my $body = { %volume, policy => policy($scfg), labels => { 'pve.name' => $name } };
    call($scfg, POST => '/v1/volumes', body => $body);
    return $name;
}

# Without `force`, this fails while a reachable node has the device open.
my sub release {
    my ($scfg, $source, $peer, %last_attempt) = @_;
    my $url = url(volumes => $source->{name}, 'release');
    my @request = ($scfg, POST => $url, query => same_as($source), body => { peer => $peer });
    for (2 .. $RELEASE_ATTEMPTS) {
        return if call(@request, accept => 'busy');
        sleep($RELEASE_PAUSE_S);
    }
    call(@request, %last_attempt);
}

# Proxmox does not deactivate every disk that it has activated, on this node or on another.
my sub release_snapshots {
    my ($scfg, $volume, $only) = @_;
    for my $snapshot (@{ call($scfg, GET => '/v1/snapshots', query => { %CURRENT, volume => $volume }) }) {
        next if defined($only) && $snapshot->{name} ne $only;
        release($scfg, $snapshot, $_->{peer}) for @{ $snapshot->{attached} };
    }
}

my sub release_everywhere {
    my ($scfg, $volume) = @_;
    release($scfg, $volume, $_->{peer}) for @{ $volume->{attachments} };
    release_snapshots($scfg, $volume->{name});
    return same_as($volume);
}

my sub delete_snapshot {
    my ($scfg, $name) = @_;
    my $snapshot = show_snapshot($scfg, $name, accept => 'not_found') or return;
    my %request = (query => same_as($snapshot), body => { snapshots => [$name] });
    call($scfg, POST => '/v1/snapshots/delete', %request, accept => 'not_found');
}

sub free_image {
    my ($class, $storeid, $scfg, $volname) = @_;
    my $volume = show($scfg, volume_of($scfg, $volname), accept => 'not_found') or return undef;
    my $same = release_everywhere($scfg, $volume);
    call($scfg, DELETE => url(volumes => $volume->{name}), query => $same, accept => 'not_found');
    return undef;
}

sub volume_size_info {
    my ($class, $scfg, $storeid, $volname, $timeout) = @_;
    my $volume = show($scfg, volume_of($scfg, $volname), timeout => $timeout);
    my @details = ('raw', $volume->{used} // 0, $volume->{labels}->{'pve.base'});
    return wantarray ? ($volume->{size}, @details, epoch_of($volume->{created_at})) : $volume->{size};
}

# QEMU grows the disk right after this call, so the device must have its new size by then.
sub volume_resize {
    my ($class, $scfg, $storeid, $volname, $size, $running, $snapname) = @_;
    die "a snapshot cannot be resized\n" if $snapname;
    my $name = volume_of($scfg, $volname);
    # A rollback keeps the size, so the volume may be larger than Proxmox believes.
    my $volume = show($scfg, $name);
    return 1 if $volume->{size} >= aligned($size);
    call($scfg, POST => url(volumes => $name, 'resize'), query => same_as($volume), body => { size => aligned($size) });
    for (1 .. $RELEASE_ATTEMPTS) {
        my ($device) = grep { $_->{volume} eq $name } @{ call($scfg, GET => '/v1/devices') };
        return 1 if !$device || ($device->{size} // $size) >= $size;
        die "shoal: $device->{resize_error}; the disk grows at its next start\n" if $device->{resize_error};
        sleep($RELEASE_PAUSE_S);
    }
    die "shoal: the device of $name has not grown yet\n";
}

my sub rename_to {
    my ($scfg, $volname, $name) = @_;
    my $volume = show($scfg, volume_of($scfg, $volname));
    my $same = release_everywhere($scfg, $volume);
    my $renamed = volume_of($scfg, $name);
    call($scfg, POST => url(volumes => $volume->{name}, 'rename'), query => $same, body => { name => $renamed });
    my $labels = { labels => { 'pve.name' => $name } };
    call($scfg, POST => url(volumes => $renamed, 'labels'), query => $same, body => $labels);
    my $base = (__PACKAGE__->parse_volname($volname))[3];
    return $base ? "$base/$name" : $name;
}

sub rename_volume {
    my ($class, $scfg, $storeid, $volname, $vmid, $name) = @_;
    $name ||= $class->find_free_diskname($storeid, $scfg, $vmid);
    return "$storeid:" . rename_to($scfg, $volname, $name);
}

# The snapshot comes first, so that a template never lacks it.
sub create_base {
    my ($class, $storeid, $scfg, $volname) = @_;
    my (undef, $name, undef, undef, undef, $is_base) = $class->parse_volname($volname);
    die "$volname is already a template\n" if $is_base;
    my $volume = volume_of($scfg, $volname);
    my $same = release_everywhere($scfg, show($scfg, $volume));
    my $snapshot = "$volume\@$BASE_SNAPSHOT";
    # An interrupted attempt may have left an outdated one.
    delete_snapshot($scfg, $snapshot);
    call($scfg, POST => '/v1/snapshots', query => $same, body => { snapshots => [$snapshot] });
    return rename_to($scfg, $volname, $name =~ s/^vm-/base-/r);
}

sub clone_image {
    my ($class, $scfg, $storeid, $volname, $vmid, $snapname) = @_;
    my (undef, $base, undef, undef, undef, $is_base) = $class->parse_volname($volname);
    die "only a template or a snapshot can be cloned\n" if !$is_base && !$snapname;
    my $name = $class->find_free_diskname($storeid, $scfg, $vmid);
    my %labels = ('pve.name' => $name, $is_base ? ('pve.base' => $base) : ());
    my $body = { names => [volume_of($scfg, $name)], policy => policy($scfg), labels => \%labels };
    call($scfg, POST => url(snapshots => source_of($scfg, $volname, $snapname), 'clones'), body => $body);
    return $is_base ? "$base/$name" : $name;
}

# Activation.

# Proxmox leaves a disk active after a resize, a full clone or an update of cloud-init, and an offline
# migration does not deactivate it. So the other nodes release the disk unless they have it open. Each
# runs that request itself, because one from here would fence a node whose daemon does not reply,
# although its machine may be running.
my sub ask_to_release {
    my ($scfg, $volume, @peers) = @_;
    my @request = (POST => url(volumes => $volume->{name}, 'release'), query => same_as($volume), body => {});
    # After a failure, the attach names that node, or takes the disk over if its lease has expired.
    eval { call($scfg, @request, peer => $_, timeout => $ASK_TIMEOUT_S) } for @peers;
}

# Several tasks on a node may read one template or snapshot, as parallel full clones do. Each holds a shared
# lock from its activation on, because it opens the device only later. The lock ends with the task's process.
my %reader_locks;

my sub open_reader_lock {
    my ($device) = @_;
    my ($key) = sha256_hex($device) =~ /^(\w{32})/;
    open(my $lock, '>>', "$LOCK_DIR/shoal-pve-$key") or die "shoal: cannot create a lock in $LOCK_DIR: $!\n";
    return $lock;
}

my sub begin_reading {
    my ($device) = @_;
    $reader_locks{$device} //= open_reader_lock($device);
    flock($reader_locks{$device}, LOCK_SH) or die "shoal: cannot lock $device: $!\n";
}

# Returns a lock that keeps further readers waiting, or undef if this task was not the last reader.
my sub end_reading {
    my ($device) = @_;
    my $lock = delete($reader_locks{$device}) // open_reader_lock($device);
    return flock($lock, LOCK_EX | LOCK_NB) ? $lock : undef;
}

# Only a live migration, which sets PVE_MIGRATED_FROM, may attach a disk beside the node that has it.
sub activate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;
    my $source = source_of($scfg, $volname, $snapname);
    my %request = (volume => $source, transient => $TRUE, no_probe => $TRUE);
    if ($source =~ /@/) {
        begin_reading(device_of($scfg, $source));
    } else {
        my $volume = show($scfg, $source);
        my $self = call($scfg, GET => '/v1/cluster')->{peer};
        my @holders = grep { $_ ne $self } map { $_->{peer} } @{ $volume->{attachments} };
        if ($ENV{PVE_MIGRATED_FROM}) {
            $request{handover_from} = $holders[0] if @holders;
        } elsif (!$volume->{shared} && @holders == @{ $volume->{attachments} }) {
            ask_to_release($scfg, $volume, @holders);
        }
    }
    call($scfg, POST => '/v1/devices', body => \%request);
    return 1;
}

sub deactivate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;
    my $source = source_of($scfg, $volname, $snapname);
    my $is_snapshot = $source =~ /@/;
    my $lock = $is_snapshot && end_reading(device_of($scfg, $source));
    return 1 if $is_snapshot && !$lock;
    return 1 if !grep { $_->{volume} eq $source } @{ call($scfg, GET => '/v1/devices') };
    if ($is_snapshot) {
        # A reader whose task has ended, such as a running machine, may still have the device open.
        release($scfg, show_snapshot($scfg, $source), undef, accept => 'busy');
    } else {
        release($scfg, show($scfg, $source), undef);
    }
    return 1;
}

sub map_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;
    $class->activate_volume($storeid, $scfg, $volname, $snapname);
    return scalar $class->path($scfg, $volname, $storeid, $snapname);
}

sub unmap_volume { return shift->deactivate_volume(@_) }

# Snapshots.

sub volume_snapshot {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;
    my $body = { snapshots => [snapshot_of($scfg, $volname, $snapname)], labels => { 'pve.name' => $snapname } };
    call($scfg, POST => '/v1/snapshots', body => $body);
    return undef;
}

sub volume_snapshot_delete {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;
    my $snapshot = snapshot_of($scfg, $volname, $snapname);
    release_snapshots($scfg, volume_of($scfg, $volname), $snapshot);
    delete_snapshot($scfg, $snapshot);
    return undef;
}

sub volume_rollback_is_possible {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;
    show_snapshot($scfg, snapshot_of($scfg, $volname, $snapname));
    return 1;
}

sub volume_snapshot_rollback {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;
    my $volume = show($scfg, volume_of($scfg, $volname));
    release($scfg, $volume, $_->{peer}) for @{ $volume->{attachments} };
    my $snapshot = show_snapshot($scfg, snapshot_of($scfg, $volname, $snapname));
    # Proxmox would neither list nor delete a further snapshot.
    my $body = { undo => \0 };
    call($scfg, POST => url(snapshots => $snapshot->{name}, 'rollback'), query => same_as($snapshot), body => $body);
    return undef;
}

sub volume_snapshot_info {
    my ($class, $scfg, $storeid, $volname) = @_;
    my $query = { %CURRENT, volume => volume_of($scfg, $volname), label => 'pve.name' };
    my %info;
    for my $one (@{ call($scfg, GET => '/v1/snapshots', query => $query) }) {
        my %details = (id => $one->{identity}, 'virtual-size' => $one->{size});
        $info{ $one->{labels}->{'pve.name'} } = { %details, timestamp => epoch_of($one->{created_at}) };
    }
    return \%info;
}

# A snapshot is mounted read-only for the backup of a container, so its journal must be clean.
sub volume_snapshot_needs_fsfreeze { return 1 }

sub volume_qemu_snapshot_method { return 'storage' }

my %STATES_WITH_FEATURE = (
    snapshot => [qw(current snapshot)],
    clone => [qw(base snapshot)],
    template => [qw(current)],
    copy => [qw(base current snapshot)],
    sparseinit => [qw(base current)],
    rename => [qw(current)],
);

sub volume_has_feature {
    my ($class, $scfg, $feature, $storeid, $volname, $snapname) = @_;
    my $state = $snapname ? 'snapshot' : ($class->parse_volname($volname))[5] ? 'base' : 'current';
    return (grep { $_ eq $state } @{ $STATES_WITH_FEATURE{$feature} // [] }) ? 1 : undef;
}

# Streams, for `pvesm export`, `pvesm import` and migration to another cluster.

sub volume_import_formats {
    my ($class, $scfg, $storeid, $volname, $snapname, $base_snapname, $with_snapshots) = @_;
    return defined($base_snapname) || $with_snapshots ? () : ($STREAM_FORMAT);
}

sub volume_export_formats { return shift->volume_import_formats(@_) }

my sub check_stream {
    my ($format, $base_snapname, $with_snapshots) = @_;
    die "unsupported stream format '$format'; use $STREAM_FORMAT\n" if $format ne $STREAM_FORMAT;
    die "a stream of Shoal holds one whole disk, without snapshots\n" if defined($base_snapname) || $with_snapshots;
}

# Runs a program with these file handles as its standard input and output, and dies if it fails.
my sub run {
    my ($input, $output, @command) = @_;
    my $pid = fork() // die "cannot start $command[0]: $!\n";
    if ($pid == 0) {
        my $is_ready = defined(POSIX::dup2(fileno($input), 0)) && defined(POSIX::dup2(fileno($output), 1));
        # The child must never return into Proxmox's code.
        eval { exec { $command[0] } @command } if $is_ready;
        print STDERR "cannot run $command[0]: ", $@ || "$!\n";
        POSIX::_exit(127);
    }
    waitpid($pid, 0);
    die "shoal: $command[0] has failed with the wait status $?\n" if $? != 0;
}

sub volume_export {
    my ($class, $scfg, $storeid, $stream, $volname, $format, $snapname, $base_snapname, $with_snapshots) = @_;
    check_stream($format, $base_snapname, $with_snapshots);
    my $source = source_of($scfg, $volname, $snapname);
    my $was_active = grep { $_->{volume} eq $source } @{ call($scfg, GET => '/v1/devices') };
    my $path = $class->map_volume($storeid, $scfg, $volname, $snapname);
    eval {
        open(my $device, '<', $path) or die "cannot open $path: $!\n";
        my ($size) = sysseek($device, 0, POSIX::SEEK_END) =~ /^(\d+)/;
        sysseek($device, 0, POSIX::SEEK_SET);
        syswrite($stream, pack('Q<', $size)) or die "cannot write the stream: $!\n";
        run($device, $stream, 'dd', 'bs=1M', "count=$size", 'iflag=direct,count_bytes', 'status=none');
    };
    my $error = $@;
    # A snapshot counts its readers, but a disk that was active belongs to its machine.
    $class->deactivate_volume($storeid, $scfg, $volname, $snapname) if $source =~ /@/ || !$was_active;
    die $error if $error;
    return undef;
}

# Reads without a buffer, because another process reads the rest of the stream.
my sub read_size {
    my ($stream) = @_;
    my $header = '';
    while (length($header) < $HEADER_BYTES) {
        sysread($stream, $header, $HEADER_BYTES - length($header), length($header))
            or die "the stream ends before the size of its disk\n";
    }
    my ($untainted) = unpack('Q<', $header) =~ /^(\d+)\z/;
    return $untainted;
}

# The command stores no zeros, and deletes the volume unless the stream has exactly its announced size.
sub volume_import {
    my ($class, $scfg, $storeid, $stream, $volname, $format, undef, $base_snapname, $with_snapshots, $may_rename) = @_;
    check_stream($format, $base_snapname, $with_snapshots);
    my (undef, $name, $vmid) = $class->parse_volname($volname);
    if (show($scfg, volume_of($scfg, $name), accept => 'not_found')) {
        die "the disk $name already exists\n" if !$may_rename;
        my ($kind) = $name =~ /^(vm|base)/;
        $name = $class->find_free_diskname($storeid, $scfg, $vmid) =~ s/^vm/$kind/r;
    }
    my $volume = volume_of($scfg, $name);
    my @flags = ('--format', 'raw', '--size', read_size($stream), '--policy', policy($scfg));
    push @flags, '--snapshot', $BASE_SNAPSHOT if $name =~ /^base-/;
    # Proxmox parses the standard output of an import.
    run($stream, \*STDERR, 'shoal', 'volume', 'import', $volume, '-', @flags, '--server', 'unix:' . socket_of($scfg));
    call($scfg, POST => url(volumes => $volume, 'labels'), body => { labels => { 'pve.name' => $name } });
    return "$storeid:$name";
}

# The base class would look for these attributes in files.
sub get_volume_attribute { return undef }

sub update_volume_attribute { die "Shoal volumes have no attribute '$_[4]'\n" }

1;
