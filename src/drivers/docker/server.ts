// The HTTP side of Docker's volume plugin protocol, which Podman also speaks
// (https://docs.docker.com/engine/extend/plugins_volume/). Every request is a POST with a JSON
// body. `Control` listens with this server on `docker.socket`.

import fastify, { type FastifyInstance } from 'fastify'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import type { Log } from '../../common/log.ts'
import { checkParsed } from '../../common/parsed-input.ts'
import { formatSize } from '../../common/units.ts'
import { stoppedText } from '../../filesystems/stopped.ts'
import type { VolumeDriver } from './driver.ts'
import type { DockerVolume } from './options.ts'
import { constantReplies, contentType } from './protocol.ts'

interface PluginRequest {
  name: string
  /** The mount ID. Docker uses one per container, and Podman the same one for everything. */
  id: string
  options: Record<string, string>
}

type Handler = (request: PluginRequest) => Promise<unknown>

/** The methods that are about no single volume. */
const namelessMethods = ['Plugin.Activate', 'VolumeDriver.Capabilities', 'VolumeDriver.List']

/** Creates the server without listening. Closing it stops the driver's sweeps. */
export function createPluginServer(driver: VolumeDriver, log: Log): FastifyInstance {
  const app = fastify({ forceCloseConnections: true })
  // The engines differ in their content types, and some requests have an empty body.
  app.removeAllContentTypeParsers()
  app.addContentTypeParser('*', { parseAs: 'string' }, (_request, body, done) => done(null, body))
  app.setErrorHandler((thrown, request, reply) => {
    const error = toShoalError(thrown)
    if (error.code === 'internal') log.error({ err: thrown, url: request.url })
    const Err = describeError(error)
    // Podman takes status 200 for success, whatever `Err` contains.
    return reply.code(500).type(contentType).send(JSON.stringify({ Err }))
  })
  for (const [path, handle] of Object.entries(handlers(driver))) {
    app.post(`/${path}`, async (request, reply) => {
      const parsed = parseRequest(request.body as string | undefined)
      if (!namelessMethods.includes(path)) requireName(parsed)
      const result = await handle(parsed)
      return reply.type(contentType).send(JSON.stringify(result ?? {}))
    })
  }
  app.addHook('onClose', async () => driver.mounts.stop())
  return app
}

function handlers(driver: VolumeDriver): Record<string, Handler> {
  const { mounts } = driver
  const describe = async ({
    name,
    volume,
    size,
    fs,
    policy,
    encrypted,
    peer,
    created_ms,
  }: DockerVolume) => ({
    Name: name,
    Mountpoint: peer === null ? '' : ((await mounts.pathOf(name)) ?? ''),
    CreatedAt: new Date(created_ms).toISOString(),
    Status: {
      volume,
      size: formatSize(size),
      fs,
      policy,
      encrypted,
      attached: peer,
      ...(peer !== null &&
        (await mounts.hasStopped(name)) && { problem: `its file system ${stoppedText}` }),
    },
  })
  return {
    'Plugin.Activate': async () => constantReplies['Plugin.Activate'],
    'VolumeDriver.Capabilities': async () => constantReplies['VolumeDriver.Capabilities'],
    'VolumeDriver.List': async () => ({
      Volumes: await Promise.all((await driver.list()).map(describe)),
    }),
    'VolumeDriver.Get': async ({ name }) => ({ Volume: await describe(await driver.get(name)) }),
    'VolumeDriver.Path': async ({ name }) => ({
      Mountpoint: (await describe(await driver.get(name))).Mountpoint,
    }),
    'VolumeDriver.Create': ({ name, options }) => driver.create(name, options),
    'VolumeDriver.Remove': ({ name }) => driver.remove(name),
    'VolumeDriver.Mount': async ({ name, id }) => ({
      Mountpoint: await driver.mount(name, id),
    }),
    'VolumeDriver.Unmount': async ({ name, id }) => mounts.unmount(await driver.get(name), id),
  }
}

/** Formats an error as one line. The usual advice to detach a volume does not suit containers. */
function describeError({ message, why, next, data }: ShoalError): string {
  if (data?.holder === undefined)
    return [message, why, next].filter(part => part !== null).join('; ')
  return (
    `${message}; stop whatever uses it there, or, if that peer has failed, start a container ` +
    'here after its lease has expired'
  )
}

/** Docker repeats a call whose connection has broken, but sends its body only the first time. */
function requireName({ name }: PluginRequest): void {
  if (name !== '') return
  throw new ShoalError('bad_request', 'the request names no volume', {
    why: 'the connection to the plugin may have broken, as when the daemon restarts',
    next: 'repeat the command',
  })
}

/** Parses the body of a plugin request. Any field, and the body itself, may be absent or null. */
function parseRequest(body: string | undefined): PluginRequest {
  try {
    const { Name, ID, Opts } = checkParsed(JSON.parse(body?.trim() || 'null'), 'the request') ?? {}
    const request = { name: Name ?? '', id: ID ?? '', options: { ...Opts } }
    const texts = [request.name, request.id, ...Object.values(request.options)]
    if (texts.every(one => typeof one === 'string')) return request
  } catch {
    // Malformed JSON gets the same error as a field of the wrong type.
  }
  throw new ShoalError('bad_request', 'the request does not follow the volume plugin protocol')
}
