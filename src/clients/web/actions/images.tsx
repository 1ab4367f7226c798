// The actions that create a volume from an image: the upload of a file, and the clone of a granted snapshot.
import type { Reply } from '../../../api/contract.ts'
import { fromProblem, isOutage, ShoalError } from '../../../common/errors.ts'
import { imageFormats } from '../../../common/image-formats.ts'
import { checkName, checkNewVolumeName } from '../../../common/names.ts'
import type { Action, Field, Form, Outcome, Work } from '../data/action.ts'
import type { Choices } from '../data/choices.ts'
import type { ConsoleClient } from '../data/client.ts'
import { capitalized, show } from '../data/text.ts'
import { keepField, keepOf } from './branches.tsx'
import { exactly } from './volumes.tsx'

/** The time between two readings of the import's task. */
const taskRefreshMs = 500

const nameField: Field = { name: 'name', label: 'Name of the new volume', isNewVolume: true }

function uploadFields(policies: string[]): Field[] {
  return [
    {
      name: 'file',
      label: 'Image',
      type: 'file',
      hint: 'Such as qcow2, raw, VMDK, VHDX or OVA. It may be compressed.',
    },
    nameField,
    { name: 'policy', label: 'Policy', options: policies },
    { name: 'format', label: 'Format', options: ['', ...imageFormats], placeholder: 'detect' },
    { name: 'block_size', label: 'Block size', options: ['512', '4096'] },
    {
      name: 'snapshot',
      label: 'Snapshot',
      placeholder: 'base',
      hint: 'Keeps the imported content under this name, for clones.',
      isOptional: true,
    },
    { name: 'checksum', label: 'Checksum', placeholder: 'SHA-256 or SHA-512', isOptional: true },
    { name: 'force', label: 'Accept a raw image that seems truncated or packed', type: 'checkbox' },
  ]
}

/** Returns the console's action for `shoal volume import` with a file of the browser's machine. */
export function uploadImage({ policies }: Choices): Action {
  return {
    id: 'image.upload',
    label: 'Upload image',
    title: 'Create a volume from a disk image',
    submitLabel: 'Upload',
    role: 'operator',
    fields: uploadFields(policies),
    command: form => {
      const settings = { policy: 'policy', format: 'format', 'block-size': 'block_size' }
      const flags = { ...settings, snapshot: 'snapshot', checksum: 'checksum', force: 'force' }
      return `shoal volume import ${form.word('name')} ${form.word('file')}${form.flags(flags)}`
    },
    run: async (client, form, work) => {
      const volume = form.parse('name', checkNewVolumeName)
      const task = await send(client, form, work).catch(thrown => {
        if (!work.signal.aborted) throw thrown
      })
      return task === undefined ? 'Cancelled the upload' : follow(client, { task, volume }, work)
    },
  }
}

/** Uploads the file, and returns the ID of the task that imports it. */
async function send(client: ConsoleClient, form: Form, { signal, report }: Work): Promise<string> {
  const file = form.file!
  const wanted = {
    volume: form.text('name'),
    policy: form.text('policy'),
    format: imageFormats.find(one => one === form.text('format')),
    snapshot: form.optional('snapshot', text => checkName('snapshot', text)) ?? undefined,
    checksum: form.text('checksum') || undefined,
    force: form.isSet('force'),
  }
  await client.call('import.check', { body: wanted })
  const onSent = (bytes: number) => {
    const text = `Uploading: ${show.size(bytes)} of ${show.size(file.size)}. Keep this page open.`
    report({ text, share: bytes / (file.size || 1), stopLabel: 'Cancel upload' })
  }
  onSent(0)
  const block_size = Number(form.text('block_size'))
  const query = { ...wanted, block_size, file_name: file.name.slice(-255) }
  const askFirst = (event: Event) => event.preventDefault()
  addEventListener('beforeunload', askFirst)
  try {
    return (await client.upload('import.upload', { query, file }, { signal, onSent })).task
  } finally {
    removeEventListener('beforeunload', askFirst)
  }
}

/** Reports the progress of an import until it ends, or the operator leaves it to the background. */
async function follow(
  client: ConsoleClient,
  { task: id, volume }: { task: string; volume: string },
  { signal, report }: Work,
): Promise<string | Outcome> {
  const stopLabel = 'Continue in background'
  report({ text: 'Uploaded. The import is starting.', share: 0, stopLabel })
  while (!signal.aborted) {
    const task = await client.call('task.show', { params: { id } }).catch(thrown => {
      if (!isOutage(thrown)) throw thrown
    })
    if (task?.ended_at) return outcomeOf(task, volume)
    if (task && task.total > 0) {
      const amount = task.unit === 'bytes' ? show.size : show.count
      const text = `${capitalized(task.message ?? 'importing')}: ${amount(task.done)} of ${amount(task.total)}`
      report({ text, share: task.done / task.total, stopLabel })
    }
    await new Promise(resolve => setTimeout(resolve, taskRefreshMs))
  }
  return `The import of ${volume} continues. The page Tasks shows its outcome`
}

/** @throws ShoalError if the import has failed, or was cancelled. */
function outcomeOf({ state, error, result }: Reply<'task.show'>, volume: string): Outcome {
  if (state !== 'done') {
    if (error) throw fromProblem({ ...error, status: 0, data: null })
    throw new ShoalError('conflict', `the import of ${volume} was ${state}`)
  }
  const { omitted = [], warnings = [] } = result as Record<string, string[]>
  return {
    notice: `Imported ${volume}`,
    warnings: [...omitted.map(part => `the import leaves out ${part}`), ...warnings],
  }
}

/** Returns the console's action for `shoal volume clone` with one of the `snapshots` of an image. */
export function cloneImage(snapshots: Reply<'snapshot.show'>[], { policies }: Choices): Action {
  const names = snapshots.map(one => one.name)
  return {
    id: 'image.clone',
    label: 'Clone',
    title: `Create a volume from ${snapshots[0]!.volume}`,
    submitLabel: 'Create',
    role: 'operator',
    description: 'A clone is writable at once, and uses space only for its changes.',
    fields: [
      { name: 'snapshot', label: 'Version', options: names },
      nameField,
      { name: 'policy', label: 'Policy', options: policies },
      keepField,
    ],
    command: form =>
      `shoal volume clone ${form.word('snapshot')} ${form.word('name')}${form.flags({ policy: 'policy', keep: 'keep_ms' })}`,
    run: async (client, form) => {
      const snapshot = snapshots[names.indexOf(form.text('snapshot'))]!
      const name = form.parse('name', checkNewVolumeName)
      const body = { names: [name], policy: form.text('policy'), keep_ms: keepOf(form) }
      await client.call('volume.clone', { ...exactly(snapshot), body })
      location.hash = `#/volumes/${name}`
      return `Created volume ${name} from ${snapshot.name}`
    },
  }
}
