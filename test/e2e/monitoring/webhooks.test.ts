// Gives a long alert to imitations of chat services, each of which applies the rules of the document that it
// names, and delivers it on loopback. ntfy.long.test.ts runs the real ntfy.
import { once } from 'node:events'
import { createServer, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import {
  adviceOn,
  checkChannel,
  deliver,
} from '../../../src/services/monitoring/alerts/channels.ts'
import {
  webhookFormatOf,
  webhookRequest,
} from '../../../src/services/monitoring/alerts/webhook-formats.ts'
import { longAlert } from '../../helpers/alert-receivers.ts'

const test = suite('webhooks')

/** The fields of the requests that the imitations look at. */
interface Body {
  text?: string
  content?: string
  type?: string
  attachments?: { contentType: string; content: { type: string; body: { text: string }[] } }[]
}

/** Returns the text that each service displays, or undefined if it rejects or drops the message. */
const services: Record<string, (body: Body) => string | undefined> = {
  // Slack, "Sending messages using incoming webhooks": `text` is required, and cut after 40,000 characters.
  'hooks.slack.com/services/T/B/x': ({ text }) =>
    text && text.length <= 40_000 ? text : undefined,
  // Discord, "Execute Webhook": `content` has up to 2,000 characters.
  'discord.com/api/webhooks/1/x': ({ content }) =>
    content && content.length <= 2_000 ? content : undefined,
  // Google Chat, the REST resource "spaces.messages": an unknown field is an error.
  'chat.googleapis.com/v1/spaces/a/messages': ({ text, ...unknown }) =>
    text && text.length <= 4_096 && Object.keys(unknown).length === 0 ? text : undefined,
  // Microsoft Teams, "Create and send messages": workflows post only Adaptive Cards.
  'prod-1.westus.logic.azure.com/workflows/x': ({ type, attachments: [card] = [] }) =>
    type === 'message' &&
    card?.contentType === 'application/vnd.microsoft.card.adaptive' &&
    card.content.type === 'AdaptiveCard'
      ? card.content.body.map(block => block.text).join('\n')
      : undefined,
}

const displayed: string[] = []
let status = 200
/** A webhook that displays `text`, and also a proxy that refuses every tunnel. */
const server = await listen(0)
const { port } = server.address() as AddressInfo

async function listen(at: number): Promise<Server> {
  const created = createServer(async (request, response) => {
    const { text: shown }: Body = JSON.parse(await text(request))
    if (shown !== undefined) displayed.push(shown)
    response.writeHead(shown === undefined ? 400 : status).end()
  })
  created.on('connect', (request, socket) => {
    displayed.push(`CONNECT ${request.url}`)
    socket.end('HTTP/1.1 403 Forbidden\r\n\r\n')
  })
  await once(created.listen(at, '127.0.0.1').unref(), 'listening')
  return created
}

const send = (url: string) => deliver(checkChannel({ kind: 'webhook', url }), longAlert)

test.before.each(() => {
  for (const name of Object.keys(process.env)) if (/_proxy$/i.test(name)) delete process.env[name]
  displayed.length = 0
})

test('each service displays a long alert', () => {
  for (const service of Object.keys(services)) {
    const url = new URL(`https://${service}`)
    const { body } = webhookRequest(webhookFormatOf(url)!, longAlert)
    const shown = services[service]!(JSON.parse(body)) ?? `${service} shows nothing`
    assert.ok(shown.startsWith(longAlert.subject), shown)
    assert.match(shown, /is shortened.*shoal status$/)
  }
})

test('a URL can name its format', async () => {
  assert.equal(await send(`http://127.0.0.1:${port}/#format=json`), [])
  assert.is((await send(`http://127.0.0.1:${port}/#format=discord`)).length, 1)
  assert.throws(() => send('https://host/#format=irc'), /format of the webhook is unknown/)
})

test('only a status that concerns the request is a refusal', async () => {
  const refusals: number[] = []
  for (status of [302, 400, 404, 413, 429, 503])
    if ((await send(`http://127.0.0.1:${port}/`))[0]!.isRefusal) refusals.push(status)
  status = 200
  assert.equal(refusals, [400, 404, 413])
})

test('each scheme has its own proxy, whose password is not shown', async () => {
  process.env.HTTPS_PROXY = `http://me:hunter2@127.0.0.1:${port}`
  const [failure] = await send(`https://127.0.0.1:${port}/hook`)
  assert.equal(displayed.splice(0), [`CONNECT 127.0.0.1:${port}`])
  assert.not.match(failure!.why, 'hunter2')
  assert.equal(await send(`http://127.0.0.1:${port}/hook`), [])
  process.env.NO_PROXY = '127.0.0.1'
  displayed.length = 0
  await send(`https://127.0.0.1:${port}/hook`)
  assert.equal(displayed, [])
})

test('a port that browsers block is reached', async () => {
  await listen(10_080)
  assert.equal(await send('http://127.0.0.1:10080/hook'), [])
})

test('the advice after a reply does not blame the network', () => {
  const channel = { kind: 'webhook', url: 'https://chat.example.com/hook' } as const
  const advice = (status: string) => adviceOn(`the server replied with ${status}`, channel)
  assert.match(advice('SMTP status 535'), 'the user and the password')
  assert.match(advice('HTTP status 429'), 'later')
  assert.match(advice('HTTP status 404'), 'still exists')
  assert.match(adviceOn('no reply within 20 s', channel), 'can reach https://chat.example.com')
})

test.run()
