// The API routes of `shoal snapshot diff`, `digest`, `send` and `receive`. They carry no volume
// data: a client on the peer moves it through the NBD export that they return, and any other client
// through a data channel.

import { Type } from 'typebox'
import { selectionOf } from '../../common/channel-client.ts'
import { defaults } from '../../common/defaults.ts'
import { ShoalError } from '../../common/errors.ts'
import { DiffSchema, DigestSchema, Identity } from '../../services/volume/transfers/schemas.ts'
import { define } from '../route.ts'
import { ChannelSchema } from './replicas.ts'
import { Decrypt, Default, Encrypt, Name, Nullable, OrNull } from './schemas.ts'

const rangesMax = 100_000

const transferFields = {
  id: Type.String({ description: 'call transfer.hold with it within 30 s' }),
  socket: Type.String({ description: 'path of the NBD socket on the peer' }),
  export: Type.String({ description: 'name of the NBD export' }),
  channel: Type.Optional(ChannelSchema),
}

const IdentitiesSchema = Type.Object(
  { from: Nullable(Identity), to: Identity },
  { description: 'the identities of the base and of the end snapshot' },
)

const ByTransfer = Type.Object({ id: Name })

/** The `transfer.*` routes, and the comparison of snapshots. */
export const transferRoutes = {
  'snapshot.diff': define(
    {
      endpoint: 'GET /v1/volumes/:name/diff',
      summary: 'List the ranges that changed between two snapshots, or that hold data in one',
      params: Type.Object({ name: Name }),
      query: Type.Object({
        from: Type.Optional(Name),
        to: Name,
        offset: Type.Optional(Type.Integer({ minimum: 0, multipleOf: 4096 })),
        limit: Type.Optional(Type.Integer({ minimum: 1, maximum: rangesMax })),
      }),
      reply: DiffSchema,
    },
    ({ services, params, query: { from = null, to, offset = 0, limit = rangesMax }, signal }) =>
      services.transfers.diff({ volume: params.name, from, to }, { offset, limit }, signal),
  ),
  'snapshot.digest': define(
    {
      endpoint: 'GET /v1/snapshots/:name/digest',
      role: 'operator',
      summary: 'Read all data of a snapshot, and return the digest of its content',
      params: Type.Object({
        name: Type.String({ maxLength: 255, description: 'VOLUME@SNAPSHOT' }),
      }),
      query: Type.Object({
        raw: Type.Optional(Type.Boolean({ description: 'hash every byte, as sha256sum does' })),
      }),
      reply: DigestSchema,
    },
    ({ services, params, query, signal }) =>
      services.transfers.digest(params.name, query.raw === true, signal),
  ),
  'transfer.send': define(
    {
      endpoint: 'POST /v1/transfers/send',
      role: 'operator',
      summary: 'Export a snapshot temporarily, to read a stream from it',
      body: Type.Object({
        volume: Name,
        from: OrNull(Name),
        to: Name,
        decrypt: Decrypt,
        channel: Type.Optional(
          Type.Enum(['shoal', 'rbd'], {
            description: 'offer a data channel with a stream of this format',
          }),
        ),
      }),
      reply: Type.Object({
        ...transferFields,
        identities: IdentitiesSchema,
        block_size: Type.Integer(),
      }),
    },
    async ({ services, caller, body, signal }) => {
      if (!body.decrypt) await services.transfers.refuseEncrypted(body)
      const session = await services.transfers.send(body, signal)
      if (!body.channel) return session
      const selection = selectionOf(body, session, body.channel)
      const watch = services.tokenWatch.of(caller)
      return {
        ...session,
        channel: await services.sites.transferChannels.offerSend(session, selection, watch),
      }
    },
  ),
  'transfer.receive': define(
    {
      endpoint: 'POST /v1/transfers/receive',
      role: 'operator',
      summary: 'Create or check a volume and export it temporarily, to apply a stream to it',
      body: Type.Object({
        volume: Name,
        from: OrNull(Name),
        to: Name,
        identities: OrNull(IdentitiesSchema),
        size: Type.Integer({ minimum: 0, description: 'bytes' }),
        policy: OrNull(Name),
        block_size: Default(Type.Enum([512, 4096]), defaults.blockSize),
        encrypt: Encrypt,
        channel: Type.Optional(
          Type.Boolean({ description: 'offer a data channel for the stream' }),
        ),
      }),
      reply: Type.Object({
        ...transferFields,
        from: Nullable(Type.String({ description: 'the name that the base has here' })),
      }),
    },
    async ({ services, caller, body, signal }) => {
      const session = await services.transfers.receive(body, signal)
      if (!body.channel) return session
      const watch = services.tokenWatch.of(caller)
      return {
        ...session,
        channel: await services.sites.transferChannels.offerReceive(session, watch),
      }
    },
  ),
  'transfer.import': define(
    {
      endpoint: 'POST /v1/transfers/import',
      role: 'operator',
      summary:
        'Export the volume of an unfinished import temporarily; a complete transfer ends the import',
      body: Type.Object({ volume: Name, snapshot: Type.Optional(Name) }),
      reply: Type.Object({
        id: transferFields.id,
        socket: transferFields.socket,
        export: transferFields.export,
        size: Type.Integer({ description: 'bytes' }),
      }),
    },
    ({ services, body, signal }) => services.transfers.continueImport(body, signal),
  ),
  'transfer.hold': define(
    {
      endpoint: 'POST /v1/transfers/:id/hold',
      role: 'operator',
      worksWithoutQuorum: true,
      summary: 'Wait until a transfer has ended; disconnecting aborts the transfer',
      params: ByTransfer,
    },
    async ({ services, params, signal }) => {
      await services.transfers.sessions.hold(params.id, signal)
      // The client is still connected if its token has ended, and must not see a success.
      if (signal.reason instanceof ShoalError) throw signal.reason
      return null
    },
  ),
  'transfer.end': define(
    {
      endpoint: 'POST /v1/transfers/:id/end',
      role: 'operator',
      worksWithoutQuorum: true,
      summary: 'End a transfer; a receive takes its snapshot if complete, and is undone otherwise',
      params: ByTransfer,
      body: Type.Object({ complete: Type.Boolean() }),
    },
    async ({ services, params, body }) => {
      await services.transfers.sessions.end(params.id, body.complete)
      return null
    },
  ),
}
