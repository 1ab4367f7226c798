// The fixed parts of Docker's volume plugin protocol, which the plugin's server and its relay share.

export const contentType = 'application/vnd.docker.plugins.v1+json'

/** The replies that never change, by the name of their method. */
export const constantReplies: Readonly<Record<string, object>> = {
  'Plugin.Activate': { Implements: ['VolumeDriver'] },
  'VolumeDriver.Capabilities': { Capabilities: { Scope: 'global' } },
}
