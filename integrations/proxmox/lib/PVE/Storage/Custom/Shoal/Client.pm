package PVE::Storage::Custom::Shoal::Client;

# The client of Shoal's REST API on the local unix socket (docs/operating/automation.md). It uses
# only modules that come with Perl. Every call has a time limit, because Proxmox polls each storage.

use strict;
use warnings;

use IO::Select;
use IO::Socket::UNIX;
use JSON::PP;
use Time::HiRes qw(clock_gettime CLOCK_MONOTONIC);

my $DEFAULT_TIMEOUT_S = 90;

sub new {
    my ($class, $socket) = @_;
    return bless { socket => $socket }, $class;
}

sub escape {
    my ($text) = @_;
    return $text =~ s/([^A-Za-z0-9._~-])/sprintf('%%%02X', ord($1))/ger;
}

# Returns the parsed reply, or dies with a message for the operator. The options are `body`, `query`,
# `timeout` in seconds, `peer`: another peer that is to run the request, and `accept`: the code of an
# error for which the result is undef instead.
sub call {
    my ($self, $method, $path, %options) = @_;
    my $query = $options{query} // {};
    my $target = join('?', $path, join('&', map { "$_=" . escape($query->{$_}) } sort keys %$query));
    my $request = "$method $target HTTP/1.0\r\nHost: shoal\r\n";
    $request .= "Shoal-Peer: $options{peer}\r\n" if $options{peer};
    my $body = $options{body} ? encode_json($options{body}) : '';
    $request .= "Content-Type: application/json\r\nContent-Length: " . length($body) . "\r\n" if $body;

    my $response = $self->exchange("$request\r\n$body", $options{timeout} // $DEFAULT_TIMEOUT_S);
    # The match also untaints the reply, which comes from a daemon that runs as root.
    my ($status, $content) = $response =~ m{^HTTP/1\.\d (\d+).*?\r\n\r\n(.+)\z}s
        or die "shoal: the daemon closed the connection; the outcome is unknown\n";
    my $reply = JSON::PP->new->utf8->allow_nonref->decode($content);
    return $reply if $status == 200;
    my $is_accepted = $reply->{code} eq ($options{accept} // '');
    return undef if $is_accepted && !($reply->{data} && $reply->{data}->{unknown_route});
    die 'shoal: ' . join('; ', grep { defined } @$reply{qw(message why hint)}) . "\n";
}

sub exchange {
    my ($self, $request, $timeout_s) = @_;
    my $deadline = clock_gettime(CLOCK_MONOTONIC) + $timeout_s;
    my $socket = IO::Socket::UNIX->new(Peer => $self->{socket}, Timeout => $timeout_s)
        or die "shoal: cannot connect to $self->{socket}: $!\n";
    local $SIG{PIPE} = 'IGNORE';
    print $socket $request or die "shoal: cannot send a request: $!\n";

    my ($response, $select) = ('', IO::Select->new($socket));
    while ((my $left_s = $deadline - clock_gettime(CLOCK_MONOTONIC)) > 0) {
        next if !$select->can_read($left_s);
        my $count = sysread($socket, $response, 65536, length($response));
        return $response if defined($count) ? $count == 0 : !$!{EINTR};
    }
    die "shoal: the daemon did not reply within $timeout_s s; the outcome is unknown\n";
}

1;
