// Adds an unencrypted backup target with the program of any release.

/** Returns the command that adds `directory`. `run` returns the output of a command of that program. */
export async function addPlainTarget(
  run: (line: string) => Promise<string>,
  name: string,
  directory: string,
): Promise<string> {
  const needsConsent = (await run('backup target add --help')).includes('--no-encrypt')
  return `backup target add ${name} file://${directory}${needsConsent ? ' --no-encrypt' : ''}`
}
