//! The `detach` command, which removes a device with or without a running server.

use std::path::Path;

use shoal_ublk::{Claim, Control, DeviceDir};

use crate::AnyResult;
use crate::options::Options;

pub fn detach(control: &Control, options: &Options) -> AnyResult<()> {
    let dir = DeviceDir::open(&options.dir)?;
    let name = options.names.first().ok_or("missing device name")?;
    let record = dir.find(name)?.ok_or(format!("{name} is not attached here"))?;
    let device = record.device;
    let claim = Claim::take(Path::new(&format!("/dev/ublkb{device}")))?;
    if claim.is_none() && !options.force {
        return Err(format!("{name} (/dev/ublkb{device}) is in use: unmount it, or --force").into());
    }
    control.stop(device)?;
    drop(claim);
    dir.remove(device)?;
    if options.force {
        control.delete_async(device)?;
    } else {
        control.delete(device)?;
    }
    println!("detached {name}");
    Ok(())
}
