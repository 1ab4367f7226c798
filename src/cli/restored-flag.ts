// The flag with which `volume recover` and `policy recover` continue from a restored peer.
import { Flags } from '@oclif/core'

/** Declares the opposite of `shoal cluster vouch`. */
export const restoredFlag = {
  restored: Flags.boolean({
    description: 'the peer of the only replica left was restored, so its data may be outdated',
  }),
}
