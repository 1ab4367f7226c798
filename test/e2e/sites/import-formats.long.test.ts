// Imports every supported kind of image into a real peer, intact and with each of its files cut short.
// An import must store exactly the original disk, or fail. It runs in this process, to save time.
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { Destination } from '../../../src/cli/import/destination.ts'
import { ShoalError } from '../../../src/common/errors.ts'
import { imageFormats } from '../../../src/common/image-formats.ts'
import { inspectImage } from '../../../src/images/image.ts'
import { Staging } from '../../../src/images/staging.ts'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { sampleDisk } from '../../helpers/disk-image.ts'
import { sampled } from '../../helpers/size.ts'

const test = suite('import formats')
const site = new Site()
const disk = sampleDisk(1)
const seenFormats = new Set<string>()
let count = 0

const convert = (options: string, file: string) =>
  `qemu-img convert -f raw -O ${options} ../disk ${file}`
/** The overlay holds the first block, which the backing file has wrong. */
const overlayOn = (format: string, base: string, file = 'a.qcow2') =>
  `qemu-io -f ${format} -c 'write -P 9 0 4k' ${base}
   qemu-img convert -f raw -O raw ../disk whole
   qemu-img create -f ${file.slice(2)} -b whole -F raw ${file}
   qemu-img rebase -b ${base} -F ${format} ${file}; rm whole`

/** The commands that create each kind of image in an empty directory. The file to import is `a.*`. */
const kinds: Record<string, string> = {
  raw: 'cp ../disk a.img',
  qcow2: convert('qcow2', 'a.qcow2'),
  'compressed qcow2': convert('qcow2 -c', 'a.qcow2'),
  'qcow2 with a data file': convert('qcow2 -o data_file=$PWD/data', 'a.qcow2'),
  'qcow2 on raw': `cp ../disk base; ${overlayOn('raw', 'base')}`,
  'qcow2 on qcow2 on VDI': `${convert('vdi', 'base')}; ${overlayOn('vdi', 'base', 'b.qcow2')}
    qemu-img create -f qcow2 -b b.qcow2 -F qcow2 a.qcow2`,
  qcow: convert('qcow', 'a.qcow'),
  QED: convert('qed', 'a.qed'),
  Parallels: convert('parallels', 'a.hds'),
  VDI: convert('vdi', 'a.vdi'),
  'dynamic VHD': convert('vpc -o force_size', 'a.vhd'),
  'fixed VHD': convert('vpc -o force_size,subformat=fixed', 'a.vhd'),
  VHDX: convert('vhdx -o block_size=1M', 'a.vhdx'),
  'sparse VMDK': convert('vmdk', 'a.vmdk'),
  'split VMDK': convert('vmdk -o subformat=twoGbMaxExtentSparse', 'a.vmdk'),
  'stream-optimized VMDK': convert('vmdk -o subformat=streamOptimized', 'a.vmdk'),
  'flat VMDK with two extents': `split -d -b 2M ../disk part
    printf '%s\\n' '# Disk DescriptorFile' version=1 CID=1 parentCID=ffffffff 'createType="twoGbMaxExtentFlat"' \\
      'RW 4096 FLAT "part00" 0' 'RW 4096 FLAT "part01" 0' >a.vmdk`,
  gzip: 'gzip -1 <../disk >a.img.gz',
  bzip2: 'bzip2 -1 <../disk >a.img.bz2',
  zstd: 'zstd <../disk >a.img.zst',
  'qcow2 in xz': `${convert('qcow2', 'b')}; xz -0 <b >a.qcow2.xz; rm b`,
  OVA: `${convert('vmdk -o subformat=streamOptimized', 'b.vmdk')}; echo >b.ovf
    tar --remove-files -cf a.ova b.ovf b.vmdk`,
  'tar in gzip': 'cp ../disk disk.raw; tar --remove-files -Sczf a.tar.gz disk.raw',
  zip: 'python3 -m zipfile -c a.zip ../disk',
}

/** Returns whether the image was imported. Throws if the volume is wrong, or exists after a failure. */
async function tryImport(path: string): Promise<boolean> {
  const volume = `v${++count}`
  const destination = new Destination(site.api, { volume, policy: null, block_size: 512 })
  const staging = new Staging(volume, path, {})
  try {
    const prepared = await staging.prepare(undefined, false)
    const image = await inspectImage(prepared, { followsReferences: true })
    await destination.importResumably(image, { verifies: true, showsProgress: false })
    seenFormats.add(image.format)
  } catch (thrown) {
    if (!(thrown instanceof ShoalError)) throw thrown
    assert.is(await destination.find(), undefined)
    return false
  } finally {
    await staging.close()
  }
  await site.assertContent(volume, disk)
  await site.api.call('volume.delete', { params: { name: volume }, query: { purge: true } })
  return true
}

/** Runs `script` in a new directory, and returns that. */
async function create(name: string, script: string): Promise<string> {
  const dir = join(site.dir, name.replaceAll(' ', '-'))
  mkdirSync(dir)
  await tool('sh', '-ec', `cd "$0"; ${script}`, dir)
  return dir
}

const refusal = (path: string) =>
  inspectImage(path, { followsReferences: true }).then(() => 'it was accepted', String)

before(test, async () => {
  await site.up('--peers', '1')
  writeFileSync(join(site.dir, 'disk'), disk)
})

test.after(() => site.down())

for (const [row, [kind, script]] of Object.entries(kinds).entries()) {
  test(`${kind}: the import is right, or it fails`, async () => {
    const dir = await create(kind, script)
    const files = readdirSync(dir)
    const top = join(dir, files.find(name => name.startsWith('a.'))!)
    assert.ok(await tryImport(top), await refusal(top))
    for (const path of files.map(name => join(dir, name))) {
      const whole = readFileSync(path)
      const { length } = whole
      const cuts = [length - 1, length - 4096, Math.floor(length * 0.8), length >> 1, 3]
      for (const cut of sampled(cuts, 3, row)) {
        if (cut < 0) continue
        writeFileSync(path, whole.subarray(0, cut))
        await tryImport(top).catch(thrown => assert.unreachable(`${path} cut to ${cut}: ${thrown}`))
      }
      writeFileSync(path, whole)
    }
  })
}

test('those kinds cover every format', () => {
  assert.equal([...seenFormats].sort(), imageFormats.toSorted())
})

test('an image that ends just before one of its tables is refused', async () => {
  for (const format of ['qcow2', 'qcow']) {
    // The second write needs a new table, which is appended to the file.
    const dir = await create(
      `table ${format}`,
      `qemu-img create -f ${format} a 1G; qemu-io -c 'write 0 64k' a; size=$(stat -c %s a)
       qemu-io -c 'write 1023M 64k' a; truncate -s $((size + 512)) a`,
    )
    assert.match(await refusal(join(dir, 'a')), 'truncated or damaged')
  }
})

test('a VHD has the size in its footer, from any creator, and no parent', async () => {
  const path = join(await create('footers', convert('vpc -o force_size', 'a.vhd')), 'a.vhd')
  const patch = (offset: number, bytes: number[]) => {
    const file = readFileSync(path)
    const footer = file.subarray(0, 512)
    footer.set(bytes, offset)
    footer.writeUInt32BE(0, 64)
    footer.writeInt32BE(~footer.reduce((sum, byte) => sum + byte, 0), 64)
    footer.copy(file, file.length - 512)
    writeFileSync(path, file)
  }
  patch(28, [...Buffer.from('vbox')])
  // This geometry covers a little less than the disk: 120 cylinders, 4 heads and 17 sectors.
  patch(56, [0, 120, 4, 17])
  assert.ok(await tryImport(path))
  patch(60, [0, 0, 0, 4])
  assert.match(await refusal(path), 'only the differences from another VHD')
})

test('a loop of backing files, a skipped extent and an encrypted image are refused', async () => {
  const dir = await create(
    'others',
    `qemu-img create -u -f qcow2 -b ./loop -F qcow2 loop 1M
     cp ../flat-VMDK-with-two-extents/* .; sed -i '/part01/i RW 8 ZERO' a.vmdk
     qemu-img create -f qcow2 --object secret,id=s,data=x -o encrypt.format=aes,encrypt.key-secret=s secret 1M`,
  )
  assert.match(await refusal(join(dir, 'loop')), 'its own backing file')
  assert.match(await refusal(join(dir, 'a.vmdk')), 'reads 2 of the 3 extents')
  assert.match(await refusal(join(dir, 'secret')), 'is encrypted')
})

test.run()
