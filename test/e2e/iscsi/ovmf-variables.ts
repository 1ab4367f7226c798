// Configures the iSCSI initiator of OVMF, by adding to its variable store what its setup menu would
// save. The layout of an attempt is private to EDK2's NetworkPkg, and is that of release 2022.11.

/** The vendor GUIDs of the attempts and the initiator's name, and of the order of attempts. */
const attemptGuid = '45493259' + '44ec' + '0d4c' + 'b1cd9db139df070c'
const orderGuid = '16d6474b' + 'd6a8' + '5245' + '9d44ccad2e0f4cf9'
/** The position of the first variable, after the headers of the firmware volume and the store. */
const firstVariable = 100

/** A guest on QEMU's user network, and the target that it reaches on the host's loopback address. */
export interface Attempt {
  mac: string
  initiator: string
  target: string
  port: number
}

/** Returns a copy of an empty variable store in which the attempt is enabled. */
export function withAttempt(emptyStore: Buffer, attempt: Attempt): Buffer {
  const variables = Buffer.concat([
    variable('I_NAME', attemptGuid, Buffer.from(`${attempt.initiator}\0`)),
    variable('Attempt 1', attemptGuid, encodeAttempt(attempt)),
    variable('AttemptOrder', orderGuid, Buffer.from([1])),
    // The firmware resets the first attempt unless all eight are listed here.
    variable('InitialAttemptOrder', orderGuid, Buffer.from([1, 2, 3, 4, 5, 6, 7, 8])),
  ])
  const store = Buffer.from(emptyStore)
  variables.copy(store, firstVariable)
  return store
}

function encodeAttempt({ mac, target, port }: Attempt): Buffer {
  const at = {
    index: 17,
    name: 26,
    mac: 38,
    port: 182,
    isEnabled: 184,
    ownAddress: 186,
    mask: 202,
    target: 224,
    targetAddress: 448,
    timeoutMs: 473,
    retries: 475,
    isid: 476,
    isActive: 1048,
  }
  const data = Buffer.alloc(at.isActive + 1)
  for (const flag of [at.index, at.isEnabled, at.isActive]) data[flag] = 1
  data.write('Attempt 1', at.name)
  data.write(mac.toUpperCase(), at.mac)
  data.writeUInt16LE(port, at.port)
  data.set([10, 0, 2, 15], at.ownAddress)
  data.set([255, 255, 255, 0], at.mask)
  data.write(target, at.target)
  data.set([10, 0, 2, 2], at.targetAddress)
  data.writeUInt16LE(20_000, at.timeoutMs)
  data[at.retries] = 5
  data.write(mac.replaceAll(':', ''), at.isid, 'hex')
  return data
}

/** Returns a valid, non-volatile variable for the boot services, with an authenticated header. */
function variable(name: string, guid: string, data: Buffer): Buffer {
  const header = Buffer.alloc(60)
  const encodedName = Buffer.from(`${name}\0`, 'utf16le')
  header.set([0xaa, 0x55, 0x3f, 0, 3])
  header.writeUInt32LE(encodedName.length, 36)
  header.writeUInt32LE(data.length, 40)
  header.write(guid, 44, 'hex')
  const padding = Buffer.alloc(-(encodedName.length + data.length) & 3, 0xff)
  return Buffer.concat([header, encodedName, data, padding])
}
