# Prints which of the servers can run code in this guest, whenever that changes (program-monitor.ts).
# A process cannot if it is frozen or has a pending SIGKILL. This uses neither Shoal nor systemd.
use strict;

sub content { open(my $file, '<', shift) or return ''; local $/; return <$file> }

sub can_run {
  my ($process) = @_;
  my $status = content("$process/status");
  # kill(2) leaves its signal in ShdPnd, and cgroup.kill in SigPnd.
  my @pending = $status =~ /^(?:ShdPnd|SigPnd):\t\w+(\w{4})$/mg or return 0;
  my ($group) = content("$process/cgroup") =~ /^0::(.*)/m or return 0;
  my $is_killed = grep { hex($_) & 0x100 } @pending;
  my $is_frozen = content("/sys/fs/cgroup$group/cgroup.freeze") == 1;
  return !$is_killed && !$is_frozen && $status !~ /^State:\tZ/m;
}

$| = 1;
for (my $last = ''; ; sleep 1) {
  my %running;
  for my $process (glob '/proc/[0-9]*') {
    my ($name) = readlink("$process/exe") =~ m{/(postgres|ganesha\.nfsd|smbd)$} or next;
    $running{$name} = 1 if !$running{$name} && can_run($process);
  }
  my $report = 'programs=[' . join(' ', sort keys %running) . "]\n";
  print $report if $report ne $last;
  $last = $report;
}
