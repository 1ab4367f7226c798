// The commands with which a Linux host connects to an NVMe export. The CLI and the console show them.

/** The fields of an NVMe export that a host needs to connect to it. */
export interface NvmePaths {
  nqn: string
  transports: readonly string[]
  peers: readonly { portal: string | null }[]
}

/** What a host with a secret must add to those commands. */
export const nvmeSecretAdvice =
  'add --dhchap-secret KEY to each command, with the nvme key that shoal host create has printed'

/** Returns the `nvme connect` commands for an export, one line for each path and transport. */
export function formatNvmeConnect({ peers, transports, nqn }: NvmePaths): string {
  const connect = (transport: string, portal: string | null) => {
    // `parseHostPort` needs a module that browsers lack.
    const [, host, port] = /^\[?(.*?)\]?:(\d+)$/.exec(portal!)!
    return `nvme connect -t ${transport} -a ${host} -s ${port} -n ${nqn} --ctrl-loss-tmo=-1`
  }
  return transports.flatMap(one => peers.map(({ portal }) => connect(one, portal))).join('\n')
}
