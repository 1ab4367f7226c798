// Tests which files `volume import` refuses before it creates a volume. It needs qemu-img, and no cluster.
import { hash } from 'node:crypto'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { createServer, type RequestListener } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { constants, gzipSync, zstdCompressSync } from 'node:zlib'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ShoalError } from '../../../src/common/errors.ts'
import { inspectImage } from '../../../src/images/image.ts'
import { redact } from '../../../src/images/layers.ts'
import { sectorWarning } from '../../../src/images/partition-table.ts'
import { Staging } from '../../../src/images/staging.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { noise } from '../../helpers/cluster/site.ts'
import { sampleDisk } from '../../helpers/disk-image.ts'

const test = suite('import checks')
const dir = mkdtempSync(join(tmpdir(), 'shoal-import-'))
const raw = join(dir, 'image.raw')
writeFileSync(raw, sampleDisk(1))

/** Returns the format of a file, or the error that refuses it. */
const inspect = (file: string, format?: string, isForced = false) =>
  inspectImage(file, { format, isForced }).then(image => image.format, String)

test.after(() => rmSync(dir, { recursive: true }))

test('a truncated image is refused', async () => {
  for (const format of ['qcow2', 'vmdk', 'vhdx']) {
    const file = join(dir, `image.${format}`)
    await tool('qemu-img', 'convert', '-O', format, raw, file)
    assert.is(await inspect(file), format)
    // The data of a VHDX file begins at 8 MiB.
    truncateSync(file, 700_000 + (format === 'vhdx' ? 8 * 2 ** 20 : 0))
    assert.match(await inspect(file), /is truncated or damaged|cannot read the image/)
  }
})

test('a compressed file or an archive is a raw image only on request', async () => {
  writeFileSync(`${raw}.gz`, gzipSync(readFileSync(raw)))
  writeFileSync(`${raw}.zst`, zstdCompressSync(readFileSync(raw)))
  await tool('tar', '-C', dir, '-cf', `${raw}.ova`, 'image.raw')
  assert.is(await inspect(raw), 'raw')
  for (const file of [`${raw}.gz`, `${raw}.zst`, `${raw}.ova`]) {
    assert.match(await inspect(file), 'not a disk image')
    assert.match(await inspect(file, 'raw'), 'does not look like a raw image')
    assert.is(await inspect(file, 'raw', true), 'raw')
  }
})

test('a file that only QEMU takes for a raw image is one only on request', async () => {
  const files = {
    'is no disk image': Buffer.from('<html>Please sign in.</html>\n'.repeat(40)),
    'does not look like a disk image': noise(2, 2 ** 20),
  }
  const file = join(dir, 'download.img')
  for (const [refusal, bytes] of Object.entries(files)) {
    writeFileSync(file, bytes)
    assert.match(await inspect(file), refusal)
    assert.is(await inspect(file, 'raw'), 'raw')
  }
})

test('a file of a known format that QEMU cannot read is a raw image only by force', async () => {
  const magics = {
    seSparse: 'bebafeca00000000',
    'Proxmox VE': '564d4100',
    LZ4: '04224d18',
    'export-format 2': Buffer.from('rbd image v2\n').toString('hex'),
  }
  const file = join(dir, 'download.img')
  for (const [title, magic] of Object.entries(magics)) {
    writeFileSync(file, Buffer.concat([Buffer.from(magic, 'hex')], 4096))
    for (const format of [undefined, 'raw']) assert.match(await inspect(file, format), title)
    assert.is(await inspect(file, 'raw', true), 'raw')
  }
})

test('a file system without a partition table is a disk', async () => {
  const file = join(dir, 'root')
  await tool('mkfs.ext4', '-q', file, '4M')
  assert.is(await inspect(file), 'raw')
  truncateSync(file, 2 * 2 ** 20)
  assert.match(await inspect(file), 'seems to be truncated')
})

test('one part of a split VMDK is not taken for the disk', async () => {
  for (const [name, kind] of [
    ['s', 'Sparse'],
    ['f', 'Flat'],
  ]) {
    const options = ['-O', 'vmdk', '-o', `subformat=twoGbMaxExtent${kind}`]
    await tool('qemu-img', 'convert', ...options, raw, join(dir, 'split.vmdk'))
    assert.match(await inspect(join(dir, `split-${name}001.vmdk`)), 'one part of a split VMDK')
  }
})

test('a checkpoint of Hyper-V and a snapshot of ESXi are named, not called damaged', async () => {
  const checkpoint = join(dir, 'disk.avhdx')
  await tool('qemu-img', 'create', '-f', 'vhdx', checkpoint, '4M')
  const bytes = readFileSync(checkpoint)
  // QEMU puts the file parameters 64 KiB into the metadata region. Bit 1 of their flags is HasParent.
  bytes[bytes.indexOf('metadata') + 65_536 + 4]! |= 2
  writeFileSync(checkpoint, bytes)
  assert.match(await inspect(checkpoint), 'is a checkpoint of Hyper-V')
  const descriptor = join(dir, 'vm-000001.vmdk')
  const lines = [
    '# Disk DescriptorFile',
    'version=1',
    'CID=1',
    'parentCID=2',
    'createType="seSparse"',
  ]
  writeFileSync(descriptor, [...lines, 'RW 8192 SESPARSE "vm-000001-sesparse.vmdk"\n'].join('\n'))
  const extent = join(dir, 'vm-000001-sesparse.vmdk')
  writeFileSync(extent, Buffer.concat([Buffer.from('bebafeca00000000', 'hex')], 4096))
  for (const file of [descriptor, extent]) assert.match(await inspect(file), 'a snapshot of ESXi')
})

/** Runs `script` in a new directory, and returns what the import leaves out of its archive `a`. */
async function unpack(script: string): Promise<string> {
  const work = mkdtempSync(join(dir, 'archive-'))
  await tool('bash', '-ec', `cd "$0"; ${script}`, work)
  const staging = new Staging('v', join(work, 'a'), {})
  try {
    const path = await staging.prepare(undefined, false)
    const image = await inspectImage(path, { extents: staging.extents })
    await image.guard.release()
    await tool('qemu-img', 'compare', image.name, raw)
    return `imported without ${staging.omissions.join(', ').match(/(?<=")[\w.]+(?=")/g)}`
  } catch (thrown) {
    if (!(thrown instanceof ShoalError)) throw thrown
    return `${thrown.message}: ${thrown.why}`
  } finally {
    await staging.close()
  }
}

/** Returns the commands that write an OVF with one disk and one CD (DMTF DSP0243, sections 7.1 and 9.1). */
function appliance(diskAttributes: string): string {
  const namespace = 'http://schemas.dmtf.org/ovf/envelope/1'
  return `cp ../image.raw tools.iso; cat >a.ovf <<END
<Envelope xmlns="${namespace}" xmlns:ovf="${namespace}">
<References><File ovf:id="cd" ovf:href="tools.iso"/><File ovf:id="f" ${diskAttributes}/></References>
<DiskSection><Disk ovf:diskId="d" ovf:fileRef="f"/></DiskSection></Envelope>
END
`
}

test('the disk of an OVA may have chunks or extents, and a CD beside it is not taken for it', async () => {
  const chunks = `split -b 1500K -d -a 9 ../image.raw disk.
    ${appliance('ovf:href="disk" ovf:size="4194304" ovf:chunkSize="1536000"')}`
  const pack = 'tar -cf a a.ovf tools.iso $(ls -r disk*)'
  const imported = 'imported without a.ovf,tools.iso'
  assert.is(await unpack(`${chunks} ${pack}`), imported)
  assert.match(await unpack(`${chunks} rm disk.*1; ${pack}`), 'lacks one of its chunks')
  assert.match(await unpack(`${chunks} rm disk.*2; ${pack}`), 'has 3072000 of its 4194304 bytes')
  const split = `qemu-img convert -O vmdk -o subformat=twoGbMaxExtentSparse ../image.raw disk.vmdk
    ${appliance('ovf:href="disk.vmdk"')}`
  assert.is(await unpack(`${split} ${pack}`), imported)
  assert.is(await unpack(`${split} echo >a.ovf; ${pack}`), imported)
  assert.match(await unpack(`${split} rm disk-s001.vmdk; ${pack}`), 'lacks the file')
  const outside = `mv disk-s001.vmdk ..; sed -i 's|"disk-s001|"${dir}/disk-s001|' disk.vmdk`
  assert.match(await unpack(`${split} ${outside}; ${pack}`), 'refers to the file')
})

test('an ISO is the disk of an archive only if no other file could be', async () => {
  const script = (other: string) => `cp ../image.raw cd.iso; echo >${other}; tar -cf a *`
  assert.is(await unpack(script('README')), 'imported without README')
  assert.match(await unpack(script('nightly.vbk')), 'does not hold exactly one disk')
})

test('the name of a member is not read as a pattern or an option', async () => {
  for (const pack of ['tar --no-unquote -cf a -- ', 'python3 -m zipfile -c a ./']) {
    const script = `cp ../image.raw './-[1]\\t.img'; ${pack}'-[1]\\t.img'`
    assert.is(await unpack(script), 'imported without null')
  }
})

test('the name of a member need not be in UTF-8', async () => {
  const latin1 = String.raw`cp ../image.raw $'l\xe4.img'; tar -cf a l*`
  // Windows marks a zip file as made by MS-DOS, and unzip then converts its names to Latin-1.
  const windows = `python3 -c "
import zipfile
member = zipfile.ZipInfo('диск ü.img')
member.create_system = 0
with zipfile.ZipFile('a', 'w') as z: z.writestr(member, open('../image.raw', 'rb').read())"`
  for (const script of [latin1, windows]) assert.is(await unpack(script), 'imported without null')
})

test('the metadata that macOS adds to an archive is no second disk', async () => {
  const pack = 'mkdir __MACOSX; echo >__MACOSX/._$d; echo >.DS_Store; cp ../image.raw $d; tar -cf a'
  for (const disk of ['d.img', 'd'])
    assert.match(await unpack(`d=${disk}; ${pack} .DS_Store *`), 'imported without')
})

test('an intact zip file that unzip cannot extract is not called damaged', async () => {
  const script = `python3 -c "
import zipfile
with zipfile.ZipFile('a', 'w', zipfile.ZIP_BZIP2) as z: z.write('../image.raw', 'd.img')
b = bytearray(open('a', 'rb').read())
for at in 6, b.rindex(b'PK\\1\\2') + 8: CHANGE
open('a', 'wb').write(b)"`
  // Both headers have the flags, whose lowest bit means encryption, and then the method. 93 is zstd.
  const changed = (change: string): Promise<string> => unpack(script.replace('CHANGE', change))
  assert.match(await changed('b[at] |= 1'), 'cannot be unpacked: it needs a password')
  assert.match(await changed('b[at + 2] = 93'), 'cannot be unpacked: unzip does not')
})

test('a zstd file may have a long window, or begin with a skippable frame as from pzstd', async () => {
  // The descriptor 0xa8 is a window of 2 GiB (RFC 8878, section 3.1.1.1.2).
  const frame = zstdCompressSync(readFileSync(raw), {
    params: { [constants.ZSTD_c_contentSizeFlag]: 0 },
  })
  const long = Buffer.from(frame).fill(0xa8, 5, 6)
  const skippable = Buffer.concat([Buffer.from('502a4d180400000000000000', 'hex'), frame])
  for (const bytes of [long, skippable]) {
    writeFileSync(join(dir, 'frames'), bytes)
    assert.is(await unpack('cp ../frames a'), 'imported without null')
  }
})

test('a partition table for sectors of 512 bytes is recognized inside an image', async () => {
  const warningFor = async (marks: Record<number, string>) => {
    const bytes = Buffer.alloc(2 ** 20)
    for (const [at, text] of Object.entries(marks)) bytes.write(text, Number(at), 'latin1')
    const [plain, image] = [join(dir, 'disk.raw'), join(dir, 'disk.qcow2')]
    writeFileSync(plain, bytes)
    await tool('qemu-img', 'convert', '-f', 'raw', '-O', 'qcow2', plain, image)
    return String(sectorWarning((await inspectImage(image)).table, 4096))
  }
  const mbr = { 510: '\x55\xaa' }
  assert.match(await warningFor(mbr), 'is probably for sectors of 512')
  assert.match(await warningFor({ ...mbr, 512: 'EFI PART' }), 'is for sectors of 512')
  assert.match(await warningFor({ ...mbr, 4096: 'EFI PART' }), 'only UEFI')
  assert.is(await warningFor({}), 'null')
})

test('a download takes the proxy that a bucket or a webhook would', async () => {
  const proxy = createServer((_request, response) => response.end(readFileSync(raw)))
  await once(proxy.listen(0, '127.0.0.1'), 'listening')
  const before = process.env
  const HTTP_PROXY = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`
  process.env = { PATH: before.PATH, TMPDIR: dir, HTTP_PROXY }
  // Nothing listens at this address.
  const staging = new Staging('v', 'http://127.0.0.1:1/image.raw', {})
  try {
    await tool('cmp', await staging.prepare(undefined, true), raw)
  } finally {
    process.env = before
    await staging.close()
    proxy.close()
  }
})

test('a raw disk is unpacked only if its name or its length shows that no guest has packed it', async () => {
  const prepared = async (name: string, bytes: Buffer): Promise<Buffer> => {
    writeFileSync(join(dir, name), bytes)
    const staging = new Staging('v', join(dir, name), {})
    return staging
      .prepare(undefined, true)
      .then(path => readFileSync(path))
      .finally(() => staging.close())
  }
  const wholeSectors = (bytes: Buffer) => Buffer.concat([bytes], 2 ** 14)
  // The guest has written a compressed file to the start of its disk.
  const disk = wholeSectors(gzipSync(noise(3, 4096)))
  const packed = gzipSync(disk)
  writeFileSync(join(dir, 'member.raw'), disk)
  await tool('tar', '-C', dir, '-cf', join(dir, 'packed'), 'member.raw')
  const archive = readFileSync(join(dir, 'packed'))
  const files = {
    'vm.raw': disk,
    'vm.raw.gz': wholeSectors(packed),
    'vm.ova': archive,
    'vm.tgz': gzipSync(archive),
    nameless: packed,
  }
  for (const [name, bytes] of Object.entries(files))
    assert.ok(disk.equals(await prepared(name, bytes)), name)
})

const served = noise(4, 2 ** 16)
const digest = hash('sha256', served)

/** Downloads from a server that answers with one of `replies` after another. Returns the digest, or the error. */
async function download(...replies: RequestListener[]): Promise<string> {
  const server = createServer((request, response) =>
    (replies.length > 1 ? replies.shift()! : replies[0]!)(request, response),
  )
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/a.raw`
  const staging = new Staging('v', url, {})
  try {
    return hash('sha256', readFileSync(await staging.prepare(undefined, true)))
  } catch (thrown) {
    if (!(thrown instanceof ShoalError)) throw thrown
    return `${thrown.code}: ${thrown.why}`
  } finally {
    await staging.close()
    server.close()
  }
}

/** Answers with the requested range of `file`. It ends at `end`, and the connection breaks at `cut`. */
function range(etag: string, { file = served, end = file.length, cut = end }: RangeReply = {}) {
  const reply: RequestListener = ({ headers }, response) => {
    const start = Number(/\d+/.exec(headers.range ?? '0'))
    response.writeHead(206, {
      etag,
      'content-length': end - start,
      'content-range': `bytes ${start}-${end - 1}/${file.length}`,
    })
    response.write(file.subarray(start, cut), () => response.socket!.end())
  }
  return reply
}

interface RangeReply {
  file?: Buffer
  end?: number
  cut?: number
}

test('a part of a file is not taken for the whole download', async () => {
  assert.is(await download(range('a', { end: 4096 }), range('a')), digest)
  assert.is(await download(range('a', { end: 4096 })), 'io: the server sent 4096 of 65536 bytes')
})

test('a server that sends more than it has announced is refused', async () => {
  // The surplus comes later, so that the announced part looks complete at first.
  const understating: RequestListener = ({ socket }) => {
    socket.write('HTTP/1.1 200 OK\r\ncontent-length: 4096\r\n\r\n')
    socket.write(served.subarray(0, 4096))
    setTimeout(() => socket.end(served.subarray(4096)), 100)
  }
  assert.is(await download(understating), 'bad_request: it announced 4096 bytes, but sent 65536')
})

test('a download follows a redirection, and is complete however its connection ends', async () => {
  const moved: RequestListener = (_, response) =>
    void response.writeHead(302, { location: '/b.raw' }).end('It has moved.')
  const reset: RequestListener = ({ socket }) => {
    socket.write(`HTTP/1.1 200 OK\r\ncontent-length: ${served.length}\r\n\r\n`)
    socket.write(served, () => setTimeout(() => socket.resetAndDestroy(), 100))
  }
  assert.is(await download(moved, reset), digest)
})

test('a download does not mix the versions of two servers behind one address', async () => {
  const other = range('b', { file: noise(5, served.length), cut: 8192 })
  assert.is(await download(range('a', { cut: 4096 }), other, range('a')), digest)
})

test('a download outlasts a server that is briefly unavailable', async () => {
  const busy: RequestListener = (_, response) => void response.writeHead(503).end()
  const silent: RequestListener = request => void request.socket.destroy()
  assert.is(await download(busy, range('a', { cut: 4096 }), silent, range('a')), digest)
})

test('a download that cannot fit is refused before it fills the file system', async () => {
  const huge: RequestListener = (_, response) => {
    response.writeHead(200, { 'content-length': 2 ** 52 }).write(served)
    setTimeout(() => response.destroy(), 3000).unref()
  }
  assert.match(await download(huge), /^no_space/)
})

test('a descriptor of a VMDK is not read beyond its bound', async () => {
  const file = join(dir, 'long.vmdk')
  await tool('qemu-img', 'convert', '-O', 'vmdk', '-o', 'subformat=monolithicFlat', raw, file)
  truncateSync(file, 2 ** 25)
  assert.match(await inspectImage(file, { followsReferences: true }).then(String, String), '16MiB')
})

test('a URL is not taken for a relative path', async () => {
  assert.match(await inspect('ftp://example.org/image.raw'), 'cannot be imported from ftp:')
})

test('a message shows no secret of an address', () => {
  assert.is(redact('https://me:pw@example.org/a.img?sig=1'), 'https://example.org/a.img')
  assert.is(redact('rbd:pool/a:id=me:key=AQ\\:x==:conf=/c'), 'rbd:pool/a:id=me:key=...:conf=/c')
})

test.run()
