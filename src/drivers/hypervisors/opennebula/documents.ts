// Interprets what OpenNebula passes to its storage drivers, as pure functions: the XML of an image with its
// datastore, the XML of a machine, and `HOST:PATH` arguments. It also decides the names of the volumes.

import { ShoalError } from '../../../common/errors.ts'
import { checkName } from '../../../common/names.ts'
import { decodeText } from '../../../common/text/decode.ts'
import { type Element, parseXml, select, textAt } from '../xml.ts'

/** OpenNebula's unit of size, which it calls MB. */
export const mebibyte = 2 ** 20

const settings = ['SHOAL_POLICY', 'SHOAL_PREFIX']

/** The input of a datastore script. */
export interface ImageAction {
  policy: string | null
  /** The name for the volume of a new image. */
  newVolume: string
  /** Returns a field such as `PATH` or `TEMPLATE/MD5` of the image, or an empty string. */
  image: (path: string) => string
  /** Returns an attribute of the datastore's template, or an empty string. */
  datastore: (name: string) => string
}

/** A disk of a machine. */
export interface MachineDisk {
  id: string
  volume: string
  /** The volume belongs to the machine, as a clone of its image. Otherwise it is the image. */
  isClone: boolean
  sizeBytes: number
}

/** What the transfer scripts need to know about a machine. */
export interface Machine {
  /** The host of its latest history record. */
  host: string
  /** The disks of the machine that are on Shoal. */
  disks: MachineDisk[]
}

/** The host, directory and ID of a machine's disk, parsed from `HOST:DIRECTORY/disk.ID`. */
export interface DiskPlace {
  host: string
  path: string
  diskId: string
}

/**
 * Parses the XML in base64 that OpenNebula passes to a datastore script.
 * @throws ShoalError `usage` for malformed input, an unknown `SHOAL_` attribute or an invalid prefix.
 */
export function parseImageAction(base64: string): ImageAction {
  const root = parseXml(decode(base64), 'DS_DRIVER_ACTION_DATA')
  const attributes = select(root, 'DATASTORE/TEMPLATE').flatMap(one => [...one.childNodes])
  const unknown = attributes
    .map(one => one.nodeName)
    .find(name => name.startsWith('SHOAL_') && !settings.includes(name))
  if (unknown)
    throw new ShoalError('usage', `the datastore has the unknown attribute ${unknown}`, {
      next: `correct it with "onedatastore update"; the attributes are ${settings.join(' and ')}`,
    })
  const datastore = (name: string) => textAt(root, `DATASTORE/TEMPLATE/${name}`)
  const image = (path: string) => textAt(root, `IMAGE/${path}`)
  const newVolume = checkName('volume', `${datastore('SHOAL_PREFIX') || 'one-'}${image('ID')}`)
  return { policy: datastore('SHOAL_POLICY') || null, newVolume, image, datastore }
}

/** Parses the output of `onevm show --xml`. @throws ShoalError `usage`. */
export function parseMachine(xml: string): Machine {
  const root = parseXml(xml, 'VM')
  const disks = select(root, 'TEMPLATE/DISK').filter(one => textAt(one, 'TM_MAD') === 'shoal')
  const latest = select(root, 'HISTORY_RECORDS/HISTORY').at(-1)
  return {
    host: latest ? textAt(latest, 'HOSTNAME') : '',
    disks: disks.map(one => parseDisk(one, textAt(root, 'ID'))),
  }
}

/**
 * Parses one disk of a machine. OpenNebula does not clone a CD-ROM, but it gets a clone here, so
 * that several hosts can use it.
 */
function parseDisk(disk: Element, machineId: string): MachineDisk {
  const id = textAt(disk, 'DISK_ID')
  const source = textAt(disk, 'SOURCE')
  const isClone = textAt(disk, 'PERSISTENT').toUpperCase() !== 'YES'
  const volume = checkName('volume', isClone ? `${source}-vm-${machineId}-${id}` : source)
  return { id, volume, isClone, sizeBytes: Number(textAt(disk, 'SIZE')) * mebibyte }
}

/**
 * Parses an argument of the form `HOST:PATH/disk.N`.
 * @throws ShoalError `usage` unless the argument names a disk.
 */
export function parsePlace(argument: string): DiskPlace {
  const [, host, path, diskId] = /^(\w[^:]*):(\/.*\/disk\.(\d+))$/.exec(argument) ?? []
  if (host && path && diskId) return { host, path, diskId }
  throw new ShoalError('usage', `"${argument}" is not the path of a disk`, {
    next: 'use Shoal for image datastores only, beside a stock system datastore',
  })
}

/** Returns the name of the snapshot that OpenNebula knows by the number `id`. */
export function snapshotOf(volume: string, id: string): string {
  return `${volume}@${checkName('snapshot', `one-${id}`)}`
}

/** Decodes the standard input of a script. */
export function decode(base64: string): string {
  return decodeText(Buffer.from(base64, 'base64'), 'the input from OpenNebula')
}
