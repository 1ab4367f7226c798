// Boots emulated machines from a LUN with the initiators of iPXE and OVMF, which answer no NOP-In. The
// program on the LUN then writes to it through the firmware, as a boot loader does.
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { IscsiCluster, initiators } from '../../helpers/cluster/iscsi-cluster.ts'
import { unpackedProgram } from '../../helpers/debian.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { withAttempt } from './ovmf-variables.ts'

const ovmf = unpackedProgram('ovmf', 'usr/share/OVMF')
const test = suite('iSCSI boot')
const cluster = new IscsiCluster()
const sources = join(packageRoot, 'test/tools/firmware')
const dir = join(cluster.demo.dir, 'firmware')
const file = (name: string) => join(dir, name)
const mac = '52:54:00:12:34:56'

before(test, async () => {
  await cluster.start()
  mkdirSync(file('disk/EFI/BOOT'), { recursive: true })
})
test.after(() => cluster.down())

/** Exports a new volume that begins with `image`, and returns a path to it that is not the head's. */
async function exportImage(name: string, image: string) {
  await cluster.export(name, 512)
  const { uri } = (await cluster.paths(name)).other
  await tool('qemu-img', 'convert', '-n', '-O', 'raw', image, uri)
  const { port, pathname } = new URL(uri)
  return { uri, port: Number(port), target: pathname.split('/')[1]! }
}

/** Runs a machine without a disk until it turns itself off or resets. */
async function boot(...options: string[]): Promise<void> {
  const machine = ['-M', 'q35', '-m', '256', '-nodefaults', '-nographic', '-serial', 'stdio']
  const { code, stdout, stderr } = await runShoal([...machine, '-no-reboot', ...options], {
    program: 'qemu-system-x86_64',
    limitMs: 600_000,
  })
  assert.is(code, 0, stdout + stderr)
}

test('iPXE boots from a LUN, and writes a sector', async () => {
  await tool('as', '-o', file('sector.o'), join(sources, 'boot-sector.s'))
  await tool('objcopy', '-O', 'binary', '-j', '.text', file('sector.o'), file('sector'))
  const { uri, port, target } = await exportImage('bios', file('sector'))
  const script = [
    '#!ipxe',
    `set initiator-iqn ${initiators.a}`,
    `sanboot iscsi:10.0.2.2::${port}:0:${target}`,
  ]
  writeFileSync(file('script'), `${script.join('\n')}\n`)
  await boot(
    ...['-netdev', `user,id=net,tftp=${dir},bootfile=script`],
    ...['-device', 'virtio-net-pci,netdev=net,bootindex=0', '-boot', 'reboot-timeout=0'],
  )
  await qemuIo(uri, 'read -P 0x5a 512 512')
})

test('OVMF boots from a LUN, and writes two sectors', async () => {
  const flags = ['-ffreestanding', '-fno-stack-protector', '-fno-asynchronous-unwind-tables']
  const source = join(sources, 'boot-program.c')
  await tool('gcc', '-c', ...flags, '-mno-red-zone', '-fno-ident', '-o', file('program.o'), source)
  const linking = ['-m', 'i386pep', '--subsystem', '10', '--strip-all', '-e', 'start']
  await tool('ld', ...linking, '-o', file('disk/EFI/BOOT/BOOTX64.EFI'), file('program.o'))
  const { uri, port, target } = await exportImage('uefi', `fat:floppy:${file('disk')}`)
  const empty = readFileSync(join(ovmf, 'OVMF_VARS_4M.fd'))
  writeFileSync(file('vars'), withAttempt(empty, { mac, initiator: initiators.a, target, port }))
  await boot(
    ...['-drive', `if=pflash,format=raw,readonly=on,file=${join(ovmf, 'OVMF_CODE_4M.fd')}`],
    ...['-drive', `if=pflash,format=raw,file=${file('vars')}`],
    ...['-netdev', 'user,id=net', '-device', `virtio-net-pci,netdev=net,mac=${mac},romfile=`],
    // Without a source of random numbers, OVMF does not start its network.
    ...['-device', 'virtio-rng-pci'],
  )
  await qemuIo(uri, 'read -P 0x5a 4M 1k')
})

test.run()
