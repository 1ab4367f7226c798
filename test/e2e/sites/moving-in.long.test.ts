// Runs `shoal volume import` against one real peer, with sources that are in use, remote, interrupted or
// changing, and the recipes of docs/operating/moving-in.md. Another file covers damaged images.
import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { hash } from 'node:crypto'
import { once } from 'node:events'
import {
  closeSync,
  existsSync,
  mkdirSync,
  openSync,
  readdirSync,
  readFileSync,
  rmSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { readChangeList } from '../../../src/cli/import/change-list.ts'
import { exitCode } from '../../../src/common/exit-code.ts'
import { importLabel } from '../../../src/common/labels.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { unpackedTree } from '../../helpers/debian.ts'
import { sampleDisk } from '../../helpers/disk-image.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

requireRoot('creating loop devices')
const test = suite('moving in')
const site = new Site()
const MiB = 2 ** 20
const disk = sampleDisk(1)
const inDir = (name: string) => join(site.dir, name)
const servers: ChildProcess[] = []

const sh = (script: string) =>
  tool(
    'bash',
    '-ec',
    `cd "$0"; export SHOAL_SERVER=$1 PATH=\${2%/*}:$PATH; ${script}`,
    site.dir,
    site.peer('p1').server,
    shoalPath,
  )

async function namesLike(prefix: string): Promise<string[]> {
  const query = { prefix, active: true, usage: false, current: true }
  return (await site.api.call('volume.list', { query })).map(one => one.name)
}

async function changes(name: string, from: string, to: string) {
  return (await site.api.call('snapshot.diff', { params: { name }, query: { from, to } })).ranges
}

/** Starts nbdkit, and returns its address. */
async function serve(...args: string[]): Promise<string> {
  const socket = inDir(`nbd-${servers.length}`)
  servers.push(
    spawn('nbdkit', ['--exit-with-parent', '-r', '-U', socket, '-P', `${socket}.pid`, ...args], {
      stdio: 'ignore',
    }),
  )
  await until('nbdkit', () => existsSync(`${socket}.pid`))
  return `nbd+unix:///?socket=${socket}`
}

/** Serves the file `name`. Each read that reaches the byte `offset` first runs the shell script `NAME.hook`. */
function serveWithHook(name: string, offset: number): Promise<string> {
  const path = inDir(name)
  const read = `if [ $(($3 + $4)) -gt ${offset} ] && [ -e ${path}.hook ]; then . ${path}.hook; fi
    dd if=${path} skip=$4 count=$3 iflag=skip_bytes,count_bytes bs=1M status=none`
  return serve('eval', `get_size=stat -c %s ${path}`, `pread=${read}`, 'thread_model=echo parallel')
}

before(test, async () => {
  await site.up('--peers', '1')
  writeFileSync(inDir('disk'), disk)
  mkdirSync(inDir('tmp'))
  process.env.TMPDIR = inDir('tmp')
})

test.after(async () => {
  for (const server of servers) server.kill('SIGKILL')
  await site.down()
})

const stagedFiles = () => readdirSync(inDir('tmp')).filter(name => name.startsWith('shoal-import'))

test('a truncated backing file is refused, and a grown overlay needs --force', async () => {
  await sh(`qemu-img convert -O qcow2 disk base; qemu-img create -f qcow2 -b base -F qcow2 top
    qemu-img create -f qcow2 -b disk -F raw grown 5M; qemu-img snapshot -c monday grown`)
  truncateSync(inDir('base'), MiB)
  const line = (file: string) => `volume import chain ${inDir(file)} --follow-references`
  assert.match(await site.run(line('top'), exitCode.usage), 'base is truncated')
  assert.match(await site.run(line('grown'), exitCode.conflict), 'seems to be truncated')
  assert.equal(await namesLike('chain'), [])
  assert.match(
    await site.run(`${line('grown')} --force`),
    /equal to the source.*leaves out the snapshot monday/s,
  )
  await site.assertContent('chain', Buffer.concat([disk], 5 * MiB))
})

test('a source that is mounted or open for writing is refused', async () => {
  const device = (await sh('mkfs.ext4 -q fs 8M >&2; losetup --find --show fs')).trim()
  try {
    await sh(`mount -m ${device} mnt; echo new >mnt/file`)
    assert.match(
      await site.run(`volume import fs ${device}`, exitCode.conflict),
      'in use by the mount at',
    )
    assert.match(
      await site.run(`volume import fs ${inDir('fs')}`, exitCode.conflict),
      `loop device ${device}`,
    )
    await sh('umount mnt')
    await site.run(`volume import fs ${device}`)
    await site.assertContent('fs', readFileSync(inDir('fs')))
  } finally {
    await sh(`umount -q mnt || true; losetup --detach ${device}`)
  }
  const file = openSync(inDir('disk'), 'r+')
  const line = `volume import open ${inDir('disk')}`
  assert.match(
    await site.run(line, exitCode.conflict).finally(() => closeSync(file)),
    `process ${process.pid}`,
  )
})

test('an image that QEMU has locked is copied only with --force', async () => {
  await sh('qemu-img convert -O qcow2 disk locked')
  const flags = ['-k', inDir('locked.sock'), '--pid-file', inDir('locked.pid')]
  servers.push(spawn('qemu-nbd', [...flags, inDir('locked')]))
  await until('qemu-nbd', () => existsSync(inDir('locked.pid')))
  const line = `volume import locked ${inDir('locked')}`
  assert.match(await site.run(line, exitCode.conflict), 'qemu-nbd')
  await site.run(`${line} --force --snapshot a`)
  await site.run(`${line} --force --from a`)
  await site.assertContent('locked', disk)
})

test('a source that changes during the copy fails the comparison', async () => {
  writeFileSync(inDir('busy'), noise(2, 4 * MiB))
  const uri = await serveWithHook('busy', 3 * MiB)
  const scribble = `head -c 16 /dev/urandom | dd of=${inDir('busy')} bs=1M seek=3 conv=notrunc status=none`
  writeFileSync(inDir('busy.hook'), scribble)
  assert.match(await site.run(`volume import busy ${uri}`, exitCode.conflict), 'at byte 3145728')
  assert.equal(await namesLike('busy'), ['busy.partial'])
  rmSync(inDir('busy.hook'))
  await site.run(`volume import busy ${uri}`)
  await site.assertContent('busy', readFileSync(inDir('busy')))
})

test('a killed import continues where it was, and has its name only at the end', async () => {
  const data = noise(3, 16 * MiB)
  writeFileSync(inDir('large'), data)
  const uri = await serveWithHook('large', 8 * MiB)
  writeFileSync(inDir('large.hook'), `while [ -e ${inDir('large.hook')} ]; do sleep 0.2; done`)
  const env = { ...process.env, SHOAL_SERVER: site.peer('p1').server }
  const command = spawn(shoalPath, ['volume', 'import', 'large', uri], { env, stdio: 'ignore' })
  servers.push(command)
  const partial = () => site.api.call('volume.show', { params: { name: 'large.partial' } })
  await until('the first half', async () => (await partial()).used! >= 8 * MiB)
  assert.match(await site.run(`volume import large ${uri}`, exitCode.conflict), 'is receiving')
  command.kill('SIGKILL')
  rmSync(inDir('large.hook'))
  await until('the end of the export', async () => (await partial()).exports.length === 0)
  assert.equal(await namesLike('large'), ['large.partial'])
  assert.match(
    await site.run(`volume import large ${inDir('disk')}`, exitCode.conflict),
    'another size',
  )

  assert.match(await site.run('snapshot create large.partial@a', exitCode.conflict), 'incomplete')
  // Without its mark, the volume can have the snapshot that shows what the second run writes.
  const label = (mark: string | null) =>
    site.api.call('volume.label', {
      params: { name: 'large.partial' },
      body: { labels: { [importLabel]: mark } },
    })
  await label(null)
  await site.run('snapshot create large.partial@killed')
  await label('large')
  const result = JSON.parse(
    await site.run(`volume import large ${uri} --if-absent --snapshot done --json`),
  )
  assert.equal(result.import, { format: 'raw', verified: true, resumed: true, omitted: [] })
  assert.equal(
    [result.labels, await namesLike('large')],
    [{ 'shoal.origin': 'image:local' }, ['large']],
  )
  assert.equal(await changes('large', 'killed', 'done'), [
    { offset: 8 * MiB, length: 8 * MiB, zero: false },
  ])
  await site.assertContent('large', data)
})

test('an import takes over no other volume', async () => {
  await site.run('volume create mine.partial --size 4MiB')
  assert.match(
    await site.run(`volume import mine ${inDir('disk')}`, exitCode.conflict),
    'already exists',
  )
  const call = site.api.call('transfer.import', { body: { volume: 'mine.partial' } })
  assert.match(
    await call.then(() => 'it succeeded', String),
    'not the volume of an unfinished import',
  )
})

test('a download continues only with the same version, and has its checksum', async () => {
  const versions = [gzipSync(sampleDisk(5)), gzipSync(disk)]
  let [version, changesAfter] = [0, Infinity]
  const starts: number[] = []
  const server = createServer(({ headers }, response) => {
    if (starts.length === changesAfter) version = 1
    const file = versions[version]!
    const start = Number(/\d+/.exec(headers.range ?? '0'))
    const range = { 'content-range': `bytes ${start}-${file.length - 1}/${file.length}` }
    const fields = { etag: `"${version}"`, 'content-length': file.length - start }
    starts.push(start)
    response.writeHead(start ? 206 : 200, start ? { ...fields, ...range } : fields)
    const breaks = starts.length === 1
    if (breaks) response.write(file.subarray(0, 100_000), () => response.socket!.end())
    else response.end(file.subarray(start))
  })
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/disk.img.gz?secret=1`
  const line = (name: string, of = version) =>
    `volume import ${name} ${url} --checksum ${hash('sha256', versions[of]!)}`
  assert.not.match(await site.run(line('same')), 'secret')
  assert.match(await site.run(`${line('same')} --if-absent`), 'nothing was changed')
  assert.equal(starts.splice(0), [0, 99_999])
  changesAfter = 1
  await site.run(`volume import changed ${url}`)
  assert.equal(starts, [0, 99_999, 0])
  await site.assertContent('same', sampleDisk(5))
  await site.assertContent('changed', disk)
  assert.match(await site.run(line('wrong', 0), exitCode.usage), 'does not have this checksum')
  assert.equal([await namesLike('wrong'), stagedFiles()], [[], []])
})

test('a URL on standard input appears in the arguments of no process', async () => {
  const seen: string[] = []
  const server = createServer((request, response) => {
    seen.push(`${request.url} ${request.headers.authorization}`)
    const listing = execFileSync('ps', ['-eww', '-o', 'args'], { encoding: 'utf8' })
    seen.push(...listing.split('\n').filter(line => line.includes(signature)))
    response.end(disk)
  })
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  const signature = `sig=${process.pid}"\\x`
  const { port } = server.address() as AddressInfo
  writeFileSync(inDir('url'), `http://me:pw@127.0.0.1:${port}/a.img?${signature}\n`)
  await sh('shoal volume import signed - --url-stdin <url')
  assert.equal(seen, [`/a.img?${signature} Basic ${btoa('me:pw')}`])
  await site.assertContent('signed', disk)
})

test('the image of an encrypted volume is not unpacked onto an unencrypted disk', async () => {
  await sh('gzip -k disk; shoal key create --recovery-file recovery.key')
  const line = 'volume import secret disk.gz --encrypt'
  assert.match(await sh(`TMPDIR=/var/tmp shoal ${line} 2>&1 || true`), 'stored unencrypted')
  await sh(`TMPDIR=/dev/shm shoal ${line} --snapshot a`)
  const update = 'TMPDIR=/var/tmp shoal volume import secret disk.gz --from a'
  assert.match(await sh(`${update} 2>&1 || true`), 'stored unencrypted')
  assert.match(await sh(`${update} --allow-unencrypted-files`), 'equal to the source')
})

test('an archive must hold one disk, and its other files are named', async () => {
  await sh(
    'cp disk a.img; cp disk b.img; echo >a.ovf; tar -cf one.ova a.ovf a.img; tar -cf two.ova ?.img',
  )
  assert.match(
    await site.run(`volume import ova ${inDir('two.ova')}`, exitCode.usage),
    '["a.img","b.img"]',
  )
  assert.match(
    await site.run(`volume import ova ${inDir('one.ova')}`),
    'leaves out the file "a.ovf"',
  )
  assert.equal(stagedFiles(), [])
})

test('a repeated import writes only the differences, and only to an unchanged volume', async () => {
  const next = Buffer.concat([disk, noise(6, 4096)])
  next[20_000]! ^= 1
  next.fill(0, MiB / 2, MiB)
  writeFileSync(inDir('next'), next)
  const [first, last] = codeBlocks(
    'docs/operating/moving-in.md',
    'Move a large disk with a short stop',
  )
  await sh(`snapshot=disk; ${first}`)
  const uri = await serveWithHook('next', 3 * MiB)
  writeFileSync(inDir('next.hook'), 'echo EIO >&2; exit 1')
  await site.run(`volume import vm1 ${uri} --from first`, exitCode.failed)
  await site.assertContent('vm1', Buffer.concat([disk], next.length))
  await sh(`disk=next; ${last}`)
  await site.assertContent('vm1', next)
  assert.equal(await changes('vm1', 'first', 'moved'), [
    { offset: 16_384, length: 4096, zero: false },
    { offset: MiB / 2, length: MiB / 2, zero: true },
    { offset: 4 * MiB, length: 4096, zero: false },
  ])
  const update = (file: string) =>
    site.run(`volume import vm1 ${inDir(file)} --from moved`, exitCode.conflict)
  assert.match(await update('disk'), 'smaller than the volume')
  await site.write('vm1', next, 8192, noise(7, 4096))
  assert.match(await update('next'), 'has changed since')
  await site.assertContent('vm1', next)
})

test('an update copies a last block of less than 4 KiB, also after the disk has grown', async () => {
  const load = async (bytes: Buffer, flags: string) => {
    writeFileSync(inDir('odd'), bytes)
    await site.run(`volume import odd ${inDir('odd')} --format raw ${flags}`)
    await site.assertContent('odd', bytes)
  }
  await load(noise(1, 1536), '--snapshot a')
  await load(noise(2, 1536), '--from a --snapshot b')
  await load(noise(3, MiB + 512), '--from b --snapshot c')
  await load(noise(3, MiB + 512).fill(0, MiB), '--from c --snapshot d')
  assert.equal(await changes('odd', 'c', 'd'), [{ offset: MiB, length: 512, zero: false }])
})

test('a mistake in the command gets advice that suits an import', async () => {
  const refusal = (line: string) => sh(`shoal ${line} 2>&1 || true`)
  assert.match(await refusal('volume import od odd --from d'), 'omit --from')
  assert.match(await refusal('volume import odd odd --from e'), 'snapshot create odd@e')
  assert.match(await refusal('volume import odd odd --from d --snapshot a'), 'name for --snapshot')
  assert.match(await refusal('volume import fifo <(cat odd)'), 'NAME - --size SIZE')
  await sh(
    `qemu-img create -f luks --object secret,id=s,data=x -o key-secret=s,iter-time=10 luks 1M`,
  )
  assert.match(await refusal('volume import luks luks'), 'add --format raw')
  assert.match(
    await sh('shoal snapshot send odd@d --format raw 2>&1 >/dev/full || true'),
    'a place with more room',
  )
})

test('a list of changes is read from the device, and not from its outdated cache', async () => {
  const [older, newer] = [noise(1, 64 << 10), noise(2, 64 << 10)]
  writeFileSync(inDir('cached'), older)
  const list = ['<superblock data_block_size="128">', '<different begin="0" length="1"/>']
  writeFileSync(inDir('cached.xml'), [...list, '</superblock>'].join('\n'))
  const device = (await sh('losetup --find --show cached')).trim()
  // The cache of a device lasts while any process has the device open.
  const reader = openSync(device, 'r')
  try {
    await site.run(`volume import cached ${device} --snapshot first`)
    assert.ok(readFileSync(reader).equals(older))
    writeFileSync(inDir('cached'), newer, { flag: 'r+' })
    const flags = `--from first --changes ${inDir('cached.xml')} --no-verify`
    await site.run(`volume import cached ${device} ${flags}`)
    await site.assertContent('cached', newer)
  } finally {
    closeSync(reader)
    await sh(`losetup --detach ${device}`)
  }
})

test('with the list of thin_delta, an update reads only the changes, and a wrong list fails', async () => {
  const chunk = 64 << 10
  const next = Buffer.from(disk)
  noise(8, chunk).copy(next, chunk)
  next.fill(0, 4 * chunk, 6 * chunk).fill(9, 40 * chunk, 41 * chunk)
  writeFileSync(inDir('thin'), next)
  const run = (begin: number, length: number, data = begin) =>
    `<range_mapping origin_begin="${begin}" data_begin="${data}" length="${length}" time="0"/>`
  const device = (id: number, blocks: number, ...runs: string[]) =>
    `<device dev_id="${id}" mapped_blocks="${blocks}" transaction="0" creation_time="0" snap_time="0">${runs.join('')}</device>`
  // Device 2 has rewritten chunk 1, discarded 4 and 5, and first written 40. Device 3 lacks the last change.
  const changed = [run(0, 1), run(1, 1, 100), run(2, 2), run(6, 11)]
  writeFileSync(
    inDir('pool.xml'),
    `<superblock uuid="" time="0" transaction="0" data_block_size="128" nr_data_blocks="200">
      ${device(1, 17, run(0, 17))}${device(2, 16, ...changed, run(40, 1))}${device(3, 15, ...changed)}
    </superblock>`,
  )
  const tools = join(unpackedTree('thin-provisioning-tools'), 'usr/sbin')
  await sh(`truncate -s 4M pool; ${tools}/thin_restore -q -i pool.xml -o pool
    for id in 2 3; do ${tools}/thin_delta --snap1 1 --snap2 $id pool >delta-$id; done
    head -n -1 delta-2 >delta-cut`)
  await site.run(`volume import thin ${inDir('disk')} --snapshot first`)
  const update = (list: string, code = 0, more = '') =>
    site.run(
      `volume import thin ${inDir('thin')} --from first --changes ${inDir(list)}${more}`,
      code,
    )
  assert.match(await update('delta-cut', exitCode.usage), 'cut short')
  assert.match(await update('delta-3', exitCode.conflict), `at byte ${40 * chunk}`)
  await site.assertContent('thin', disk)
  // A change that the list does not name shows that nothing else is read.
  writeFileSync(inDir('thin'), Buffer.from(next).fill(1, 50 * chunk, 51 * chunk))
  await update('delta-2', 0, ' --no-verify')
  await site.assertContent('thin', next)
})

test('the list of zstream is read only if it is complete', async () => {
  const lines = [
    ...['BEGIN record', '\thdrtype = 1', '\ttype = 3', '\tfromguid = 5e1'],
    'OBJECT object = 1 type = 23 bonustype = 0 blksz = 16384 bonuslen = 0',
    'FREE object = 1 offset = 1032192 length = -1',
    'FREE object = 2 offset = 512 length = -1',
    'FREEOBJECTS firstobj = 3 numobjs = 29',
    'WRITE object = 1 type = 23 checksum type = 2 compression type = 15 flags = 0 offset = 16384 logical_size = 16384 compressed_size = 512',
    'WRITE_EMBEDDED object = 1 offset = 32768 length = 16384 toguid = 5e2',
    'FREE object = 1 offset = 65536 length = 32768',
    ...['END checksum = 1/2/3/4', 'SUMMARY:', '\tTotal DRR_FREEOBJECTS records = 1 (0 bytes)'],
    ...['\tTotal DRR_WRITE records = 1', '\tTotal DRR_WRITE_EMBEDDED records = 1'],
    '\tTotal DRR_FREE records = 3 (0 bytes)',
  ]
  const read = (list: string[]) => {
    writeFileSync(inDir('list'), list.map(line => `${line}\n`).join(''))
    return readChangeList(inDir('list'), MiB).catch(thrown => thrown.why)
  }
  assert.equal(await read(lines), [
    { start: 1_032_192, end: MiB },
    { start: 16_384, end: 49_152 },
    { start: 65_536, end: 98_304 },
  ])
  for (let count = 0; count < lines.length; count++)
    assert.match(await read(lines.slice(0, count)), /is empty|cut short|its summary counts/)
  // Without -v, zstream prints only the summary.
  assert.match(await read(lines.filter(line => !line.includes('object ='))), 'lists 0 records')
  assert.match(await read(lines.with(2, '\ttype = 2')), 'not the stream of a zvol')
})

test('an import from a pipe is compared, and deleted if it differs', async () => {
  const load = (name: string, between: string) =>
    sh(`(head -c 2M disk; ${between}; tail -c +2097153 disk) |
      shoal volume import ${name} - --size 4MiB 2>&1 || true`)
  assert.match(await load('piped', 'true'), 'equal to the source')
  const damaged = load('damaged', 'until [ -e stray-write ]; do sleep 0.1; done')
  // The disk has zeros here, which the import does not write.
  await until('a stray write', async () => {
    const { exports } = await site.api.call('volume.show', { params: { name: 'damaged' } })
    await qemuIo(exports[0]!.uri, 'write -P 1 3M 4k')
    return true
  }).finally(() => writeFileSync(inDir('stray-write'), ''))
  assert.match(await damaged, 'differed from the input')
  assert.equal(await namesLike('damaged'), [])
})

test('a volume leaves again as an image', async () => {
  await sh(codeBlocks('docs/operating/moving-in.md', 'Move out again')[0]!)
  await sh('qemu-img convert -O raw vm1.qcow2 back')
  await site.assertContent('vm1', readFileSync(inDir('back')))
})

test('an import that fills the cluster frees its space again', async () => {
  const uri = await serve('pattern', '1G')
  assert.match(await site.run(`volume import huge ${uri}`, exitCode.failed), 'No space left')
  assert.equal(await namesLike('huge'), [])
})

test.run()
