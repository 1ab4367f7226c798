// An administrator runs the routine operations of two real clusters in the web console. The API only
// injects faults and checks the results. The last cases audit every page in three layouts; with
// SHOAL_SCREENSHOTS=DIR they also save a picture of each.
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import type { Browser } from 'playwright-core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { AlertReceivers, receiverSecret } from '../../helpers/alert-receivers.ts'
import { before } from '../../helpers/before.ts'
import { ConsoleTab, launchBrowser, textOf } from '../../helpers/clients/console-tab.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { s3Account } from '../../helpers/object-stores/object-store.ts'
import { SeaweedServer } from '../../helpers/object-stores/seaweedfs.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

process.env.SHOAL_API_REMOTE_PROVISIONING = 'true'
const test = suite('operations in the web console')
const [near, far] = [new Site(), new Site()]
const receivers = new AlertReceivers()
const s3 = new SeaweedServer()
const image = Buffer.alloc(16 * 2 ** 20)
/** Every command that a dialog has shown. */
const commands: string[] = []
let browser: Browser
let tab: ConsoleTab

async function openAsAdmin(site: Site): Promise<ConsoleTab> {
  const body = { name: 'alice', role: 'admin', ttl_ms: 86_400_000 } as const
  const opened = await ConsoleTab.open(browser, site.peer('p1').url)
  await opened.signIn((await site.api.call('token.create', { body })).token)
  return opened
}

async function act(button: string | RegExp, values: Record<string, string> = {}): Promise<void> {
  commands.push(...(await tab.act(button, values)).split('\n'))
}

async function openVolume(name: string): Promise<void> {
  await tab.go('Volumes')
  await tab.link(name).click()
}

const volume = (name: string) => near.api.call('volume.show', { params: { name } })

before(test, async () => {
  await near.up('--disk-size', '256MiB')
  await far.up('--peers', '1', '--disk-size', '256MiB')
  await Promise.all([near.waitHealthy(), receivers.listen()])
  browser = await launchBrowser()
  tab = await openAsAdmin(near)
})
test.after(async () => {
  await browser?.close()
  await Promise.all([near.down(), far.down(), receivers.close(), s3.stop()])
})

test('alert targets are added, tested and silenced', async () => {
  await tab.go('Alerts')
  await act('Add webhook', { Name: 'chat', URL: receivers.webhookUrl })
  const addresses = { Sender: 'shoal@example.com', Recipients: 'ops@example.com' }
  await act('Add mail target', { Name: 'ops', URL: receivers.smtpUrl, ...addresses })
  await act('Test chat')
  await act('Test ops')
  assert.ok(receivers.posts.length > 0 && receivers.mails.length > 0)
  const mistyped = await tab.act('Silence', { 'Health code': 'degarded' }).catch(String)
  assert.match(mistyped, /not a health code.*mean degraded/)
  await tab.button('Cancel').click()
  await act('Silence', { 'Health code': 'degraded' })
  await act('End silence of degraded')
  await act('Silence', { 'Health code': 'disk_slower_than_class', Reason: 'Shared test machine' })
  await tab.region('Silences').getByText('Shared test machine').waitFor()
  assert.not.match((await tab.page.content()) + commands.join(), receiverSecret)
})

test('a volume is rolled back', async () => {
  await tab.go('Volumes')
  await act('Create volume', { Name: 'db0', Size: '16MiB' })
  await near.write('db0', image, 0, noise(1, 4 * 2 ** 20))
  await tab.link('db0').click()
  await act('Take snapshot', { Name: 'monday' })
  await near.write('db0', Buffer.from(image), 0, noise(2, 8 * 2 ** 20))
  await act('Roll back db0@monday', { Type: 'db0' })
  await near.assertContent('db0', image)
})

test('a deleted volume is restored', async () => {
  await act('Delete', { Type: 'db0' })
  assert.match(String(await volume('db0').catch(String)), 'is in the recycle bin')
  await tab.go('Recycle bin')
  await act(/^Restore db0~/)
  await near.assertContent('db0', image)
})

test('an open dialog spares the volume or snapshot that has taken the name', async () => {
  const params = { name: 'reused' }
  const create = async () => {
    await createVolume(near.api, 'reused', 2 ** 20)
    const body = { snapshots: ['reused@s'], keep_ms: null, lock_ms: null, freeze: false }
    await near.api.call('snapshot.create', { body })
  }
  const purge = () => near.api.call('volume.delete', { params, query: { purge: true } })
  const dialogs: [string, Record<string, string>][] = [
    ['Delete', { Type: 'reused' }],
    ['Resize', { 'New size': '2MiB' }],
    ['Roll back reused@s', { Type: 'reused' }],
    ['Delete reused@s', { Type: 'reused@s' }],
  ]
  await create()
  for (const [button, values] of dialogs) {
    await openVolume('reused')
    await tab.page.reload()
    await tab.button(button).click()
    await tab.fill(values)
    await tab.dialog.locator('[type=submit]:enabled').waitFor()
    await purge()
    await create()
    assert.match(
      String(await tab.submit().catch(String)),
      'is not the one that you were shown',
      button,
    )
    await tab.button('Cancel').click()
    const { size, snapshots } = await volume('reused')
    assert.equal([size, snapshots.length], [2 ** 20, 1], button)
  }
  await purge()
})

test('snapshots are cloned, locked, scheduled and deleted', async () => {
  await openVolume('db0')
  await act('Clone db0@monday', { Name: 'staging' })
  await tab.region('Snapshots').getByRole('link', { name: '1 clone' }).waitFor()
  await act('Take snapshot', { Name: 'audit', 'Lock for': '1d' })
  assert.match(await tab.act('Delete db0@audit').catch(String), 'locked')
  await tab.button('Cancel').click()
  await act('Add schedule to db0', { Every: '1d', Keep: '7d' })
  await act('Add schedule to db0')
  await act('Remove schedule 1d')
  assert.equal(
    (await volume('db0')).schedules.map(one => one.every_ms),
    [3_600_000],
  )
  await openVolume('staging')
  await act('Flatten staging')
  await act('Take snapshot', { Name: 'brief' })
  await act('Delete staging@brief', { Type: 'staging@brief' })
  await until('the flattening', async () => (await volume('staging')).parent === null)
})

test('a volume is renamed, shared, exported on another peer and moved to a new policy', async () => {
  await tab.go('Policies')
  await act('Create policy', { Name: 'scratch', Redundancy: '3' })
  await act('Edit scratch', { Replicas: '2', Type: 'scratch' })
  await tab.go('Volumes')
  await act('Create volume', { Name: 'tmp', Size: '8MiB' })
  await tab.link('tmp').click()
  await act('Rename tmp', { 'New name': 'cache' })
  await act('Make shared cache')
  await act('Export cache', { Peer: 'p2' })
  const { shared, exports } = await volume('cache')
  assert.equal([shared, exports.map(one => one.peer)], [true, ['p2']])
  await tab.go('Exports')
  await act('Unexport cache on p2')
  await near.waitHealthy()
  await openVolume('cache')
  await act('Change policy cache', { Type: 'cache' })
  await until('the move', async () => (await volume('cache')).policy === 'scratch')
})

test('a volume and a policy are limited', async () => {
  await tab.go('Policies')
  await act('Configure scratch', { Requests: '5000', Bytes: '1GiB' })
  await openVolume('cache')
  await act('Configure cache', { Bytes: '200MiB' })
  await tab.region('Properties').getByText('5000 IOPS, 200MiB/s').waitFor()
  assert.equal((await volume('cache')).limits, { iops_max: 5000, bandwidth_max: 200 * 2 ** 20 })
})

test('a volume is exported over iSCSI to a new host', async () => {
  await createVolume(near.api, 'vm0', 8 * 2 ** 20)
  const { address } = (await near.api.call('portal.list')).find(one => one.peer === 'p2')!
  await near.api.call('portal.remove', { params: { name: 'p2' } })
  await tab.go('Exports')
  await act('Set portal for iSCSI', { Peer: 'p2', Address: address })
  for (const name of ['esx1', 'esx2']) {
    await tab.button('Add host for iSCSI').click()
    await tab.fill({ Name: name, Initiators: `iqn.1998-01.com.vmware:${name}` })
    commands.push(await textOf(tab.dialog.locator('.command code')))
    await tab.dialog.locator('button[type=submit]').click()
    assert.match(await textOf(tab.dialog.locator('.secret')), /^\S{12,}$/)
    await tab.button('Done').click()
  }
  await openVolume('vm0')
  await act('Export over iSCSI vm0', { Hosts: 'esx1' })
  await tab.region('iSCSI').getByText('optimized').waitFor()
  await act('Allow host of vm0', { Hosts: 'esx2' })
  await act('Remove host of vm0', { Host: 'esx1' })
  const { hosts, paths } = await near.api.call('iscsi.show', { params: { name: 'vm0' } })
  assert.equal([hosts, paths.length], [[{ name: 'esx2', read_only: false }], 3])
  await audit('iscsi-volume')
  await tab.go('Exports')
  await act('Delete esx1')
  await tab.region('iSCSI hosts').getByText('vm0').waitFor()
})

test('an action applies to all selected rows', async () => {
  await tab.go('Volumes')
  for (const name of ['staging', 'demo']) await tab.page.getByLabel(`Select ${name}`).check()
  await act('Protect')
  const all = await near.api.call('volume.list')
  assert.equal(
    all
      .filter(one => one.protected)
      .map(one => one.name)
      .sort(),
    ['demo', 'staging'],
  )
})

test('maintenance starts and ends, and the rebuild is paused and resumed', async () => {
  const codes = async () => (await near.status()).reasons.map(one => one.code)
  await tab.go('Peers')
  await tab.link('p2').click()
  await act('Start maintenance')
  assert.ok((await near.api.call('peer.show', { params: { name: 'p2' } })).maintenance_until)
  await act('End maintenance')
  await tab.go('Tasks')
  await act('Pause rebuild')
  assert.ok((await codes()).includes('task_paused'))
  await act('Resume rebuild')
  assert.not.ok((await codes()).includes('task_paused'))
})

test('a failed disk is replaced', async () => {
  const failed = (await near.api.call('disk.list')).find(disk => disk.peer === 'p3')!
  await near.act('kill', 'p3')
  rmSync(failed.path)
  await near.act('start', 'p3')
  await openVolume('db0')
  const redundancy = tab.region('Redundancy')
  await redundancy.getByText('the worst to 2 of 3 replicas').waitFor()
  await redundancy.getByText('on p3 is down').waitFor()
  await audit('degraded-volume')
  await tab.go('Overview')
  await audit('degraded-overview')
  await tab.go('Disks')
  // The page shows the list of its previous visit until the first reply arrives.
  const firstRow = tab.page.getByRole('row').nth(1).filter({ hasText: 'down' })
  await firstRow.getByRole('rowheader').getByRole('link').click()
  await tab.see(`The drive is ${failed.path} on p3`)
  await audit('failed-disk')
  await tab.button('Replace').click()
  const path = join(near.peer('p3').dir, 'new.img')
  await tab.fill({ Path: path, Size: '256MiB' })
  await tab.see(`permanently remove the failed disk ${failed.id}`)
  await tab.fill({ Type: String(failed.id) })
  await tab.dialog.locator('[type=submit]:enabled').waitFor()
  await audit('dialog')
  await tab.submit()
  await until('the removal of the old disk', async () => {
    const disks = (await near.api.call('disk.list')).filter(disk => disk.peer === 'p3')
    return disks.length === 1 && disks[0]!.path === path && disks[0]!.groups > 0
  })
  await near.waitHealthy()
  await near.assertContent('db0', image)
})

test('a mirror is created with the token and the certificate of the other console', async () => {
  const other = await openAsAdmin(far)
  await other.go('Tokens')
  const ca = await textOf(other.region('CA certificate').locator('code'))
  await other.button('Create token').click()
  await other.fill({ Name: 'near', Role: 'mirror' })
  await other.button('Create').click()
  const token = await textOf(other.dialog.locator('.secret'))
  await other.button('Done').click()
  await tab.go('Mirrors')
  await act('Add remote', { Name: 'far', Addresses: far.peer('p1').url, Token: token, CA: ca })
  await act('Create mirror', { Name: 'shop', Volumes: 'db0' })
  await tab.link('shop').click()
  await near.untilMirror('shop', 'the first point', mirror => mirror.last_point)
  await act('Sync')
  await act('Edit', { Every: '10m', 'Rate limit': '50MiB' })
  await act('Demote')
  await far.untilMirror('shop', 'the handover', mirror => mirror.handed_over)
  await other.go('Mirrors')
  await other.link('shop').click()
  assert.is(await other.act('Promote'), 'shoal mirror promote shop')
  await far.assertContent('db0', image)
  assert.equal(other.faults, [])
  await other.page.close()
})

test('a volume is backed up to a bucket, and restored from it', async () => {
  await s3.start(join(near.dir, 's3'))
  await s3.createBucket('backups')
  await tab.go('Backups')
  await tab.button('Add target').click()
  await tab.fill({
    Name: 'offsite',
    Bucket: 's3://backups/near',
    Endpoint: `http://127.0.0.1:${s3.port}`,
    'Access key': s3Account.access_key_id,
    Secret: s3Account.secret_access_key,
  })
  commands.push(await textOf(tab.dialog.locator('.command code')))
  await tab.dialog.locator('button[type=submit]').click()
  assert.match(await textOf(tab.dialog.locator('.secret')), /^AGE-SECRET-KEY-1/)
  await tab.button('Done').click()
  assert.ok((await near.api.call('backup_target.list'))[0]!.encrypted)
  await act('Add schedule', { Volume: 'staging' })
  await until(
    'the backup',
    async () => (await near.api.call('backup.status')).backups[0]!.last !== null,
  )
  await tab.link('offsite').click()
  await act(/^Restore offsite\/staging@/, { Name: 'restored' })
  await until(
    'the restore',
    async () => (await near.api.call('backup.status')).restores.length === 0,
  )
  await near.assertContent('restored', image)
  await act('Back up', { Volume: 'cache' })
  await openVolume('restored')
  await act('Delete', { Type: 'restored' })
})

test('the CLI knows every command and flag that the dialogs showed', async () => {
  const flagsByCommand = new Map<string, string>()
  for (const line of commands) {
    const words = line.split(' ').slice(1)
    const name = words.slice(0, ['target', 'schedule'].includes(words[1]!) ? 3 : 2)
    const key = name.join(' ')
    if (!flagsByCommand.has(key))
      flagsByCommand.set(key, (await runShoal([...name, '--help'])).stdout)
    const help = flagsByCommand.get(key)!.replaceAll('[no-]', '')
    assert.match(help, `$ shoal ${key}`)
    for (const flag of words.filter(word => word.startsWith('--'))) assert.match(help, flag, line)
  }
})

const defects: string[] = []

async function audit(subject: string): Promise<void> {
  defects.push(...(await tab.audit(subject)))
}

test('every page fits each layout, and axe-core finds no serious violation', async () => {
  const details: Record<string, string | RegExp> = {
    Volumes: 'db0',
    Mirrors: 'shop',
    Backups: 'offsite',
    Peers: 'p1',
    Disks: /^Disk\s1$/,
  }
  for (const text of await tab.page.getByRole('navigation').getByRole('link').allInnerTexts()) {
    const name = text.replace(/\s*\d+$/, '')
    const subject = name.toLowerCase().replace(' ', '-')
    await tab.go(name)
    await audit(subject)
    if (!details[name]) continue
    await tab.link(details[name]).click()
    await tab.page.locator('a.back').waitFor()
    await audit(`${subject}-detail`)
  }
  await tab.button('Sign out').click()
  await tab.page.getByLabel('Token').waitFor()
  await audit('sign-in')
  assert.is(defects.join('\n'), '')
  assert.equal(tab.faults, [])
})

test.run()
