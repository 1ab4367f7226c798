import { Args, Flags, type Interfaces } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { importByDaemon } from '../../cli/import/by-daemon.ts'
import { readChangeList } from '../../cli/import/change-list.ts'
import { type CopyOptions, Destination, progressOf } from '../../cli/import/destination.ts'
import { importPipe, pipedSize } from '../../cli/import/pipe.ts'
import { encryptFlag } from '../../cli/parse/encryption-flags.ts'
import { hasCode, unlessAbsent } from '../../cli/repeatable.ts'
import { readSecret } from '../../cli/secret.ts'
import { type ByteRange, parseBase } from '../../cli/transfer.ts'
import { ShoalError } from '../../common/errors.ts'
import { differentError, refuseDifferent } from '../../common/if-absent.ts'
import { imageFormats } from '../../common/image-formats.ts'
import {
  checksumLabel,
  imageOrigin,
  importLabel,
  liveCopyPrefix,
  liveSwitchPrefix,
  originLabel,
} from '../../common/labels.ts'
import { formatSize, parseSize } from '../../common/units.ts'
import { type Image, inspectImage } from '../../images/image.ts'
import { importWarnings, sectorWarning } from '../../images/partition-table.ts'
import { isUrl, parseChecksum, Staging } from '../../images/staging.ts'

type Values = Interfaces.InferredFlags<typeof VolumeImport.flags> & { json: boolean }

/** What `--json` reports about an import, beside the fields of the volume. */
interface Report {
  /** The format of the image, or `live` for the disk of a running domain. */
  format: string
  /** Whether the volume was read back and compared with the source. */
  verified: boolean
  /** Whether an earlier import was continued. */
  resumed: boolean
  /** The parts of the source that the volume lacks. */
  omitted: string[]
}

export default class VolumeImport extends ShoalCommand {
  static override summary = 'Create a volume from a disk image, or update it'
  static override description =
    'The source is a file, a block device, an http or https URL, or an nbd: or rbd: address. A ' +
    'file may be compressed, or be an OVA, tar or zip archive with one disk. The peer needs ' +
    'qemu-img. A URL, and a file that is uploaded with --server, are imported by a task of the ' +
    'cluster, which continues without the command. It refuses a source that is damaged or in use, and compares the ' +
    'volume with the source. Zeros take no space. The volume is called NAME.partial until it is ' +
    'complete, and the same command continues an import that was interrupted. With --from, only ' +
    'the blocks that differ are written to an existing volume, which is rolled back after a ' +
    'failure. A raw image can also come from standard input, on any machine; its volume is ' +
    'deleted after a failure. The source libvirt:DOMAIN/DISK moves a disk ' +
    'of a running domain to the volume; after a failure, the domain keeps its old disk.'
  static override examples = [
    '<%= config.bin %> volume import debian debian-13.qcow2 --snapshot base',
    '<%= config.bin %> volume import app https://example.org/app.raw.xz --checksum $sha256',
    '<%= config.bin %> volume import vm /dev/vg0/vm-snapshot --format raw --snapshot first',
    '<%= config.bin %> volume import vm /dev/vg0/vm --format raw --from first',
    '<%= config.bin %> volume import vm /dev/vg0/vm --format raw --from first --changes delta.xml',
    '<%= config.bin %> volume import vm libvirt:vm/vda',
    '<%= config.bin %> volume import app - --url-stdin < signed-url.txt',
    'ssh old cat /dev/vg0/vm | <%= config.bin %> volume import vm - --size 40GiB',
  ]
  static override args = {
    name: Args.string({ required: true, description: 'name of the volume' }),
    image: Args.string({
      required: true,
      description: 'path, URL or address of the image, or - for standard input',
    }),
  }
  static override flags = {
    encrypt: encryptFlag,
    format: Flags.option({
      description: 'format of the image after any unpacking; vpc is VHD (default: detected)',
      options: imageFormats,
    })(),
    size: Flags.string({
      description: 'exact size of the image on standard input',
      helpValue: 'SIZE',
    }),
    'url-stdin': Flags.boolean({
      description: 'with the image -, read its URL from standard input, to keep a password private',
    }),
    'allow-unencrypted-files': Flags.boolean({
      description:
        'store a download or an unpacked image unencrypted, also for an encrypted volume',
    }),
    checksum: Flags.string({
      description: 'SHA-256 or SHA-512 that the file must have, before it is unpacked',
      helpValue: 'HEX',
    }),
    from: Flags.string({
      description: 'update the volume, which must not have changed since this snapshot',
      helpValue: 'NAME',
      exclusive: ['if-absent', 'policy', 'block-size'],
    }),
    changes: Flags.string({
      description: 'read only the ranges in this output of thin_delta or of zstream dump -v',
      helpValue: 'FILE',
      dependsOn: ['from'],
    }),
    'if-absent': Flags.boolean({
      description:
        'succeed if the volume was imported with these settings; only --checksum compares its source',
    }),
    policy: Flags.string({
      description:
        'policy of the volume (default: that of its project, or the policy named default)',
      helpValue: 'NAME',
    }),
    'block-size': Flags.string({
      description: 'logical block size in bytes (default: 512)',
      options: ['512', '4096'],
    }),
    snapshot: Flags.string({
      description: 'also keep the imported content as this snapshot, for clones and for --from',
      helpValue: 'NAME',
    }),
    'follow-references': Flags.boolean({
      description: 'read the backing files and extents that the image names',
    }),
    force: Flags.boolean({
      description:
        'accept a source that is in use, or a raw one that seems to be truncated or packed',
    }),
    'no-verify': Flags.boolean({ description: 'do not compare the volume with the source' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeImport)
    const { name } = args
    const source = flags['url-stdin'] ? await readUrl(args.image) : args.image
    const isPipe = source === '-'
    const isDomainDisk = source.startsWith('libvirt:')
    refuseUnusedFlags(flags, isPipe)
    const isUpdateOrTrusted = flags.from !== undefined || flags['follow-references']
    const isSent = isUrl(source) || (!this.client(flags).isLocal && !isPipe && !isDomainDisk)
    const isTask = isSent && !isUpdateOrTrusted
    const api = isPipe || isTask ? this.client(flags) : this.localClient(flags)
    const destination = new Destination(api, {
      volume: name,
      snapshot: flags.snapshot,
      policy: flags.policy ?? null,
      block_size: flags['block-size'] === '4096' ? 4096 : 512,
      encrypt: flags.encrypt,
    })
    if (flags['if-absent'] && (await isComplete(destination))) {
      const existing = await api.call('volume.show', { params: { name } })
      await refuseOtherVolume(existing, flags)
      if (!(await wasImported(api, existing, flags.snapshot))) throw notImportedError(name)
      return this.print(flags.json, { ...existing, changed: false }, () => `found volume ${name}`)
    }
    let report: Report
    if (isPipe) report = await this.#importPipe(destination, flags)
    else if (isTask) report = await this.#importByDaemon(source, destination, api, flags)
    else if (isDomainDisk) report = await this.#importDomainDisk(source, destination, api, flags)
    else report = await this.#importSource(source, destination, flags)
    if (!isTask && flags.from === undefined) await destination.recordOrigin()
    if (!isTask) await destination.recordChecksum(flags.checksum)
    const volume = await api.call('volume.show', { params: { name } })
    const verb = flags.from === undefined ? 'imported' : 'updated'
    const proof = report.verified ? 'equal to the source' : 'not compared with the source'
    this.print(
      flags.json,
      { ...volume, import: report, changed: true },
      () => `${verb} ${name}: ${formatSize(volume.size)}, from a ${report.format} image, ${proof}`,
    )
  }

  async #importDomainDisk(source: string, destination: Destination, api: ApiClient, flags: Values) {
    const imageFlags = ['from', 'snapshot', 'checksum', 'format', 'block-size'] as const
    const unused = imageFlags.find(name => flags[name] !== undefined)
    if (unused) throw new ShoalError('usage', `--${unused} is not for the disk of a running domain`)
    // Imported lazily, so that other commands do not load the XML parser.
    const { LiveMove } = await import('../../cli/import/live-move.ts')
    const verified = await new LiveMove(api, source, destination).run(copyOptions(flags))
    return { format: 'live', verified, resumed: false, omitted: [] }
  }

  async #importByDaemon(source: string, { target }: Destination, api: ApiClient, flags: Values) {
    const options = {
      ...target,
      format: flags.format,
      checksum: flags.checksum,
      force: flags.force,
      verify: !flags['no-verify'],
      allow_unencrypted_files: flags['allow-unencrypted-files'],
    }
    const note = flags.json ? null : (text: string) => this.note(text)
    const { format, verified, resumed, omitted, warnings } = await importByDaemon(
      api,
      source,
      options,
      note,
    )
    for (const part of omitted) this.#warn(`the import leaves out ${part}`)
    for (const warning of warnings) this.#warn(warning)
    return { format, verified, resumed, omitted }
  }

  async #importPipe(destination: Destination, flags: Values): Promise<Report> {
    const size = pipedSize(flags.format, flags.size)
    this.#warn(sectorWarning(undefined, destination.target.block_size))
    const options = copyOptions(flags)
    const input = { size, isRaw: flags.format === 'raw', isForced: flags.force }
    await importPipe(destination, input, options)
    return { format: 'raw', verified: options.verifies, resumed: false, omitted: [] }
  }

  async #importSource(source: string, destination: Destination, flags: Values) {
    const checksum = flags.checksum === undefined ? undefined : parseChecksum(flags.checksum)
    if (flags.from === undefined) await destination.refuseTaken()
    else await destination.refuseInvalidUpdate(parseBase(destination.target.volume, flags.from))
    const isEncrypted = flags.encrypt || (await destination.find())?.encrypted === true
    const staging = new Staging(destination.target.volume, source, {
      progress: progressOf(copyOptions(flags)),
      isConfidential: isEncrypted && !flags['allow-unencrypted-files'],
    })
    let image: Image | undefined
    try {
      image = await inspectImage(await staging.prepare(checksum, flags.format === 'raw'), {
        format: flags.format,
        followsReferences: flags['follow-references'],
        isForced: flags.force,
        extents: staging.extents,
      })
      const omitted = [...staging.omissions, ...image.omissions]
      for (const part of omitted) this.#warn(`the import leaves out ${part}`)
      return { ...(await this.#copy(image, destination, flags)), omitted }
    } catch (thrown) {
      if (!hasCode(thrown, 'bad_request', 'no_space')) staging.keepDownload()
      throw hasCode(thrown, 'bad_request', 'refused')
        ? staging.explain(thrown as ShoalError)
        : thrown
    } finally {
      await image?.guard.release()
      await staging.close()
    }
  }

  async #copy(image: Image, destination: Destination, flags: Values) {
    const options = copyOptions(flags)
    const report = { format: image.format, verified: options.verifies, resumed: false }
    if (flags.from !== undefined) {
      const base = parseBase(destination.target.volume, flags.from)
      const changes =
        flags.changes === undefined ? undefined : await changesOf(image, flags.changes)
      await destination.importAtomically(image, base, { ...options, changes })
      return report
    }
    for (const warning of importWarnings(image, destination.target.block_size)) this.#warn(warning)
    return { ...report, resumed: await destination.importResumably(image, options) }
  }

  #warn(text: string | null): void {
    if (text !== null) this.note(`warning: ${text}`)
  }
}

async function readUrl(image: string): Promise<string> {
  if (image !== '-') throw new ShoalError('usage', '--url-stdin needs - in place of the image')
  const url = await readSecret('URL: ')
  if (isUrl(url)) return url
  throw new ShoalError('usage', 'standard input does not hold an http or https URL')
}

function changesOf(image: Image, path: string): Promise<ByteRange[]> {
  if (image.rawPath !== null) return readChangeList(path, image.size)
  throw new ShoalError('usage', '--changes is only for a raw device or file on this machine', {
    next: 'run the command on the machine that has the source, or omit --changes',
  })
}

function copyOptions(flags: Values): CopyOptions {
  return { verifies: !flags['no-verify'], showsProgress: !flags.json }
}

function refuseUnusedFlags(flags: Values, isPipe: boolean): void {
  if (!isPipe && flags.size !== undefined)
    throw new ShoalError('usage', '--size is only for an image on standard input')
  if (isPipe && (flags.from ?? flags.checksum) !== undefined)
    throw new ShoalError('usage', '--from and --checksum are not for an image on standard input')
}

/** Compares an existing volume with the flags. @throws ShoalError `exists`. */
async function refuseOtherVolume(volume: Reply<'volume.show'>, flags: Values): Promise<void> {
  const { policy = volume.policy, snapshot, encrypt } = flags
  const checksum = flags.checksum && parseChecksum(flags.checksum).hex
  const recorded = volume.labels[checksumLabel]
  if (checksum && recorded === undefined) {
    const label = `shoal volume label ${volume.name} ${checksumLabel}=${checksum}`
    const next = `choose another name; if it was imported from this image, record that: ${label}`
    throw differentError(volume.name, 'checksum', next)
  }
  const block_size = flags['block-size'] === undefined ? undefined : Number(flags['block-size'])
  const size = flags.size === undefined ? 0 : parseSize(flags.size)
  await refuseDifferent(
    volume.name,
    { policy, block_size, size, checksum, snapshot, encrypt },
    volume,
    {
      size: size <= volume.size,
      checksum: (checksum ?? recorded) === recorded,
      snapshot: snapshot === undefined || volume.snapshots.includes(snapshot),
      encrypt: !encrypt || volume.encrypted,
    },
  )
}

/** Returns whether an import has filled a volume. `snapshot` is the one that the request names. */
async function wasImported(
  api: ApiClient,
  volume: Reply<'volume.show'>,
  snapshot: string | undefined,
): Promise<boolean> {
  const origin = volume.labels[originLabel] ?? ''
  if (origin === imageOrigin || origin.startsWith('url:') || checksumLabel in volume.labels)
    return true
  // Release 3.0 set no label. Its import may have left its snapshot, or the outcome of its task.
  const hasOwnData = !volume.parent && Boolean(volume.used)
  if (hasOwnData && snapshot !== undefined && volume.snapshots.includes(snapshot)) return true
  const task = await lastImportTask(api, volume.name)
  return task?.state === 'done' && task.result?.volume_id === volume.id
}

/** A name finds only a running task. Otherwise, the error has the ID of the last one that has ended. */
function lastImportTask(api: ApiClient, name: string): Promise<Reply<'task.show'> | undefined> {
  const show = (id: string) => api.call('task.show', { params: { id } })
  return show(`import-${name}`).catch(thrown => {
    if (!hasCode(thrown, 'not_found')) throw thrown
    const id = thrown.data?.task
    return typeof id === 'string' ? unlessAbsent(show(id)) : undefined
  })
}

function notImportedError(name: string): ShoalError {
  return new ShoalError('exists', `${name} already exists, and has no record of an import`, {
    why: 'it may be empty, or hold other data than the image',
    next: `choose another name; if it was imported from this image, record that: shoal volume label ${name} ${originLabel}=${imageOrigin}`,
    data: { differs: 'source' },
  })
}

/** Returns whether the volume exists, and is not the target of an import that is running or was killed. */
async function isComplete(destination: Destination): Promise<boolean> {
  const volume = await destination.find()
  if (!volume || volume.exports.some(one => one.kind === 'transfer')) return false
  const mark = volume.labels[importLabel] ?? ''
  return ![liveCopyPrefix, liveSwitchPrefix].some(prefix => mark.startsWith(prefix))
}
