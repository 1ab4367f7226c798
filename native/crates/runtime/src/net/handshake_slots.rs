//! Room for handshakes: a bounded number at once, each with a thread. WHO DIALS MUCH KEEPS NOBODY
//! OUT: when all places are taken, the network that holds most of them loses its oldest.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr, Shutdown, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// Handshakes at once; more wait in the kernel's queue until one has ended.
pub const PLACES_MAX: usize = 64;
/// Joins that the cluster decides on at once. These are not ended, and must leave room.
const JOINS_MAX: usize = 16;

#[derive(Default)]
pub struct Places {
    taken: Mutex<Vec<Taken>>,
    left: Condvar,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Greeting,
    Joining,
    /// Its thread notices soon.
    Ended,
}

struct Taken {
    socket: Arc<TcpStream>,
    network: IpAddr,
    phase: Phase,
}

/// One handshake's place, free again when this is dropped.
pub struct Place {
    places: Arc<Places>,
    socket: Arc<TcpStream>,
}

impl Places {
    /// Blocks only until a thread has noticed that its connection was ended.
    pub fn enter(self: &Arc<Self>, socket: &TcpStream, from: IpAddr) -> io::Result<Place> {
        let socket = Arc::new(socket.try_clone()?);
        let mut taken = self.lock();
        while taken.len() >= PLACES_MAX {
            end_one(&mut taken);
            taken = self.left.wait(taken).unwrap_or_else(PoisonError::into_inner);
        }
        let (network, phase) = (network_of(from), Phase::Greeting);
        taken.push(Taken { socket: socket.clone(), network, phase });
        Ok(Place { places: self.clone(), socket })
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Taken>> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Place {
    /// The cluster decides now, which takes its time. False: it has to decide on enough others.
    pub fn begin_join(&self) -> bool {
        let mut taken = self.places.lock();
        let joins = taken.iter().filter(|place| place.phase == Phase::Joining).count();
        let own = taken.iter_mut().find(|place| Arc::ptr_eq(&place.socket, &self.socket));
        match own {
            Some(own) if own.phase == Phase::Greeting && joins < JOINS_MAX => {
                own.phase = Phase::Joining;
                true
            }
            _ => false,
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.places.lock().retain(|place| !Arc::ptr_eq(&place.socket, &self.socket));
        self.places.left.notify_one();
    }
}

/// Unless one that was ended is about to leave.
fn end_one(taken: &mut [Taken]) {
    if taken.iter().any(|place| place.phase == Phase::Ended) {
        return;
    }
    let mut held: HashMap<IpAddr, usize> = HashMap::new();
    taken.iter().for_each(|place| *held.entry(place.network).or_default() += 1);
    let most = |place: &&mut Taken| held[&place.network];
    let greeting = taken.iter_mut().filter(|place| place.phase == Phase::Greeting);
    // They stand in order of arrival, and of equals the last is taken: from behind, the oldest.
    if let Some(place) = greeting.rev().max_by_key(most) {
        place.phase = Phase::Ended;
        // One that the other side closed meanwhile is over as well.
        let _over = place.socket.shutdown(Shutdown::Both);
    }
}

/// Who has one IPv6 address has all of its network's.
fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
        v4 => v4,
    }
}
