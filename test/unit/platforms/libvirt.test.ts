// Which disks of a domain the libvirt hook treats as Shoal's, and which notes it accepts.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { parseDomain, requireReconnection } from '../../../src/drivers/hypervisors/libvirt.ts'
import { readNote, withNote } from '../../../src/drivers/hypervisors/libvirt-note.ts'

const test = suite('libvirt hook')
const definitions = mkdtempSync(join(tmpdir(), 'shoal-libvirt-'))
const now = { boot: 'a', uptimeMs: 100_000 }
test.after(() => rmSync(definitions, { recursive: true }))

test('it finds links and sockets of their own, and ignores other disks', () => {
  const nbd = (socket: string) => `<source protocol='nbd'><host socket='${socket}'/></source>`
  const sources = [
    "<source dev='/dev/shoal/a'/>",
    nbd('/run/nbd.d/b.sock'),
    "<source dev='/dev/shoal2/c'/>",
    "<source file='/dev/shoal/d'/>",
    nbd('/run/nbd.sock'),
    nbd('/run/nbd.d/e.sock').replace('protocol', "name='e~17' protocol"),
    "<source type='unix' path='/run/vhost.d/f~18.sock'/>",
    "<source type='unix' path='/run/spdk/g~19.sock'/>",
    '',
  ]
  const disks = sources.map(one => `<disk>${one}</disk>`).join('')
  assert.equal(
    parseDomain(
      `<domain><name>vm</name><uuid>1</uuid><devices>${disks}</devices></domain>`,
      '/dev/shoal',
    ),
    {
      uuid: '1',
      name: 'vm',
      disks: [
        { volume: 'a', socket: null },
        { volume: 'b', socket: '/run/nbd.d/b.sock' },
        { volume: 'e', socket: '/run/nbd.d/e.sock', id: 17 },
        { volume: 'f', socket: '/run/vhost.d/f~18.sock', id: 18, kind: 'vhost-user' },
      ],
    },
  )
})

test('it finds a volume below the overlay of an external snapshot', () => {
  const base = "<backingStore><source dev='/dev/shoal/a'/></backingStore>"
  const overlays = `<source file='/2'/><backingStore><source file='/1'/>${base}</backingStore>`
  const xml = `<domain><devices><disk>${overlays}</disk></devices></domain>`
  assert.equal(parseDomain(xml, '/dev/shoal').disks, [{ volume: 'a', socket: null }])
})

test('a handover replaces the earlier one, and keeps the other metadata', () => {
  const note = '<app:note xmlns:app="urn:app">a &amp; b</app:note>'
  for (const metadata of ['', `<metadata>${note}</metadata>`]) {
    const earlier = withNote(`<domain>${metadata}</domain>`, ['1:2'], now)
    const xml = withNote(earlier, ['1:5', '2:3'], now)
    assert.equal(readNote(xml, now, definitions), ['1:5', '2:3'])
    assert.equal([xml.includes('1:2'), xml.includes(note)], [false, metadata !== ''])
  }
})

test('a note counts for a minute on the host that wrote it, also if it names no attachment', () => {
  const xml = withNote('<domain/>', [], now)
  assert.equal(readNote(xml, { ...now, uptimeMs: 159_999 }, definitions), [])
  for (const other of [{ uptimeMs: 160_000 }, { uptimeMs: 99_999 }, { boot: 'b' }])
    assert.is(readNote(xml, { ...now, ...other }, definitions), undefined)
  assert.is(readNote('<domain/>', now, definitions), undefined)
})

test('a note that libvirt has saved does not count, but the next one does', () => {
  const saved = withNote('<domain><name>vm</name></domain>', ['1:2'], now)
  writeFileSync(join(definitions, 'vm.xml'), saved)
  const later = { ...now, uptimeMs: 101_000 }
  assert.is(readNote(saved, later, definitions), undefined)
  assert.equal(readNote(withNote(saved, ['1:2'], later), later, definitions), ['1:2'])
})

test('the disks of the guide may start, but not without their reconnection', () => {
  const check = (disks: string) =>
    requireReconnection(`<domain><devices>${disks}</devices></domain>`, '/dev/shoal')
  for (const page of ['docs/operating/hypervisors.md', 'docs/operating/nbd-vhost-user.md']) {
    const disks = readFileSync(join(packageRoot, page), 'utf8')
      .match(/<disk .*?<\/disk>/gs)!
      .join('')
    check(disks)
    assert.throws(() => check(disks.replace(/<reconnect .*/, '')), /vm0 cannot reconnect/)
  }
})

test('other input is an error, and not a domain without disks', () => {
  for (const xml of ['', '<network/>'])
    assert.throws(() => parseDomain(xml, '/dev/shoal'), /not the XML/)
})

test('a domain with a user of its own gets its sockets', () => {
  const userOf = (label: string) => parseDomain(`<domain>${label}</domain>`, '/dev/shoal').user
  const label = (model: string, text: string) =>
    `<seclabel type='static' model='${model}'><label>${text}</label></seclabel>`
  const labels = [label('dac', '+107:+107'), label('dac', 'vm1:kvm'), label('selinux', 'a:b:c'), '']
  assert.equal(labels.map(userOf), ['107', 'vm1', undefined, undefined])
})

test.run()
