// The one check of a client's version against that of its daemon. A daemon keeps running its release until it
// is restarted, and may then lack a route or a field. The API only grows, so a newer daemon is accepted.
import { ShoalError } from './errors.ts'

const restartAdvice =
  'upgrade that peer, and restart its daemon: shoal peer ok-to-stop PEER --restart && systemctl restart shoal'

/**
 * Compares two versions such as `3.0.1`. Those that differ only in their patch level have the same API.
 * @throws ShoalError `unsupported` if the release of `daemon` precedes that of `client`.
 */
export function refuseOlderDaemon(daemon: string, client: string): void {
  const releaseOf = (version: string) => version.split('.', 2).join('.')
  if (releaseOf(daemon).localeCompare(releaseOf(client), 'en', { numeric: true }) >= 0) return
  throw new ShoalError('unsupported', 'the daemon is older than this program', {
    why: `it runs version ${daemon}, and this program is version ${client}`,
    next: restartAdvice,
  })
}

/**
 * Returns why the `installed` program could not replace the `running` one, or null. Each major release
 * has a new cluster level, and the packages up to 2.0 do not check that before they are installed.
 */
export function whyTooOld(
  installed: string,
  running: string,
  isAtNewestLevel: boolean,
): string | null {
  if (!isAtNewestLevel || Number.parseInt(installed, 10) >= Number.parseInt(running, 10))
    return null
  return `the installed version ${installed} is too old for the cluster's level; install ${running} again`
}
