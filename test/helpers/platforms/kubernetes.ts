// Runs a real Kubernetes in the test's network namespace, without an image registry: the control plane as
// plain processes, and each node as containerd and a kubelet in namespaces and a cgroup of their own.
// RBAC is enforced. There is no pod network, so pods use the host's.
import { type ChildProcess, spawn } from 'node:child_process'
import { generateKeyPairSync } from 'node:crypto'
import { once } from 'node:events'
import { mkdirSync, openSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { packageRoot } from '../../../src/common/version.ts'
import { tool } from '../cluster/demo-cluster.ts'
import { unpackedTree } from '../debian.ts'
import { until } from '../until.ts'
import { condaPrograms } from './tools.ts'

const version = '1.34.3'
const packages = ['server', 'node', 'client'].map(part => `kubernetes-${part}=${version}`)
/** The API server listens on its own service address, so that pods reach it without kube-proxy. */
const apiAddress = '10.0.0.1'
const scripts = join(packageRoot, 'test/tools/kubernetes')

/** A cluster whose files and logs are in one directory. */
export class Kubernetes {
  readonly #dir: string
  readonly #bin = condaPrograms('kubernetes', [...packages, 'etcd=3.4.16', 'kubernetes-helm=4.2.0'])
  readonly #runtime = unpackedTree('containerd', 'runc')
  readonly #processes = new Map<string, ChildProcess>()
  readonly #nodes: string[] = []

  constructor(dir: string) {
    this.#dir = dir
    mkdirSync(join(dir, 'images'), { recursive: true })
  }

  get kubeconfig(): string {
    return join(this.#dir, 'kubeconfig')
  }

  /** Every node imports the archives in this directory when it starts. */
  get imageDir(): string {
    return join(this.#dir, 'images')
  }

  kubectl(...args: string[]): Promise<string> {
    return tool(
      join(this.#bin, 'kubectl'),
      '--kubeconfig',
      this.kubeconfig,
      '--cache-dir',
      join(this.#dir, 'cache'),
      ...args,
    )
  }

  helm(...args: string[]): Promise<string> {
    return tool(join(this.#bin, 'helm'), '--kubeconfig', this.kubeconfig, ...args)
  }

  async apply(...items: object[]): Promise<void> {
    const path = join(this.#dir, 'applied.json')
    writeFileSync(path, JSON.stringify({ apiVersion: 'v1', kind: 'List', items }))
    await this.kubectl('apply', '--validate=false', '-f', path)
  }

  /** Adds an image that consists of one static program. */
  async addImage(tag: string, program: string, ...args: string[]): Promise<void> {
    const archive = join(this.imageDir, `${tag.replace(/\W/g, '-')}.tar`)
    await tool(
      join(scripts, 'program-image'),
      archive,
      tag,
      program,
      JSON.stringify(['/program/run', ...args]),
    )
  }

  /** Starts a process that ends with the cluster, and logs to `NAME.log`. */
  run(name: string, program: string, ...args: string[]): void {
    const log = openSync(join(this.#dir, `${name}.log`), 'a')
    const env = {
      ...process.env,
      PATH: `${this.#bin}:${this.#runtime}/usr/bin:${this.#runtime}/usr/sbin:${process.env.PATH}`,
    }
    this.#processes.set(name, spawn(program, args, { env, stdio: ['ignore', log, log] }))
  }

  async start(): Promise<void> {
    const [key, tokens] = [join(this.#dir, 'key.pem'), join(this.#dir, 'tokens')]
    const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 })
    writeFileSync(key, privateKey.export({ type: 'pkcs1', format: 'pem' }))
    writeFileSync(tokens, 'secret,admin,1,system:masters\n')
    writeFileSync(this.kubeconfig, JSON.stringify(kubeconfig))
    await tool('ip', 'address', 'add', `${apiAddress}/32`, 'dev', 'lo')
    this.run('etcd', 'etcd', '--data-dir', join(this.#dir, 'etcd'), '--unsafe-no-fsync')
    this.run(
      'apiserver',
      'kube-apiserver',
      '--etcd-servers=http://127.0.0.1:2379',
      `--cert-dir=${this.#dir}`,
      `--advertise-address=${apiAddress}`,
      '--secure-port=443',
      '--service-cluster-ip-range=10.0.0.0/24',
      `--token-auth-file=${tokens}`,
      '--authorization-mode=RBAC',
      '--allow-privileged',
      '--service-account-issuer=https://test',
      `--service-account-key-file=${key}`,
      `--service-account-signing-key-file=${key}`,
      '--kubelet-preferred-address-types=InternalIP',
    )
    await until(
      'the API server',
      async () => (await this.kubectl('get', '--raw', '/readyz')) === 'ok',
    )
    const common = [`--kubeconfig=${this.kubeconfig}`, '--leader-elect=false', '--secure-port=0']
    this.run(
      'controllers',
      'kube-controller-manager',
      ...common,
      `--root-ca-file=${this.#dir}/apiserver.crt`,
    )
    this.run('scheduler', 'kube-scheduler', ...common)
  }

  /** Starts a node. `daemonDir` becomes its `/var/lib/shoal/run`. */
  async startNode(name: string, daemonDir: string): Promise<void> {
    const address = `10.0.1.${this.#nodes.push(name)}`
    await tool('ip', 'address', 'add', `${address}/32`, 'dev', 'lo')
    this.run(name, join(scripts, 'node'), this.#dir, name, address, daemonDir, this.#cgroup(name))
  }

  /** Starts a process in the namespaces of a node that is ready. It ends with the node. */
  runOnNode(node: string, name: string, ...command: string[]): void {
    const namespaces = `/proc/${this.#processes.get(node)!.pid}/ns`
    const enter = [`--mount=${namespaces}/mnt`, `--pid=${namespaces}/pid_for_children`]
    this.run(name, 'nsenter', ...enter, ...command)
  }

  /** Returns the kubelet's metric `kubelet_volume_stats_NAME` of a claim, or NaN if it has none. */
  async volumeMetric(node: string, claim: string, name: string): Promise<number> {
    const all = await this.kubectl('get', '--raw', `/api/v1/nodes/${node}/proxy/metrics`)
    const line = new RegExp(`^kubelet_volume_stats_${name}\\{.*claim="${claim}"\\} (.*)`, 'm')
    return Number(line.exec(all)?.[1])
  }

  /** Returns the path under which this process reaches a file of a node. */
  pathOnNode(node: string, path: string): string {
    return `/proc/${this.#processes.get(node)!.pid}/root${path}`
  }

  /** Suspends or resumes all processes of a node. Its mounts stay. */
  async setFrozen(name: string, isFrozen: boolean): Promise<void> {
    await tool(join(scripts, 'node'), '--freeze', this.#cgroup(name), isFrozen ? '1' : '0')
  }

  /** Kills all processes of a node at once, as a power failure would. */
  async killNode(name: string): Promise<void> {
    await this.#kill(name)
    await until('the end of the node', async () => {
      await tool(join(scripts, 'node'), '--remove', this.#cgroup(name))
      return true
    })
  }

  async stop(): Promise<void> {
    for (const name of this.#nodes) await this.killNode(name)
    for (const name of this.#processes.keys()) await this.#kill(name)
  }

  #cgroup(node: string): string {
    return `shoal-test-${process.pid}-${node}`
  }

  async #kill(name: string): Promise<void> {
    const child = this.#processes.get(name)!
    if (child.kill('SIGKILL')) await once(child, 'exit')
  }
}

const kubeconfig = {
  apiVersion: 'v1',
  kind: 'Config',
  clusters: [
    {
      name: 'test',
      cluster: { server: `https://${apiAddress}`, 'insecure-skip-tls-verify': true },
    },
  ],
  users: [{ name: 'admin', user: { token: 'secret' } }],
  contexts: [{ name: 'test', context: { cluster: 'test', user: 'admin' } }],
  'current-context': 'test',
}
