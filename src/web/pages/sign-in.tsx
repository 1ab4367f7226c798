// The sign-in form. After a reload, it first tries the token of the previous session.
import { useEffect, useState } from 'preact/hooks'
import { verbatimInput } from '../actions/fields.tsx'
import { Brand } from '../components/shell.tsx'
import { ErrorNote } from '../components/ui.tsx'
import { useAction } from '../data/hooks.ts'
import { savedToken } from '../data/session.ts'

interface SignInProps {
  signIn: (token: string) => Promise<void>
  /** The error that ended the previous session, or null. */
  endReason: unknown
}

/** Asks for a token. */
export function SignInPage({ signIn, endReason }: SignInProps) {
  const { isBusy, error, run } = useAction(endReason)
  const [saved] = useState(savedToken)
  const [isResuming, setResuming] = useState(saved !== null)
  const [token, setToken] = useState('')
  useEffect(() => {
    if (saved !== null) void run(() => signIn(saved)).then(() => setResuming(false))
  }, [saved])
  if (isResuming) return <p class="loading">Loading…</p>
  return (
    <main class="sign-in">
      <Brand />
      <form
        class="card"
        onSubmit={event => {
          event.preventDefault()
          void run(() => signIn(token.trim()))
        }}
      >
        <h1>Sign in</h1>
        <label class="field">
          Token
          <input
            type="password"
            autofocus
            required
            onInput={event => setToken(event.currentTarget.value)}
            {...verbatimInput}
          />
        </label>
        <ErrorNote error={error} />
        <button type="submit" class="primary" disabled={isBusy}>
          Sign in
        </button>
        <div class="help">
          <p class="muted">To create a token, run this on any peer:</p>
          <code>shoal token create NAME --role operator</code>
        </div>
      </form>
      <a class="muted" href="./licenses.txt">
        Third-party licenses
      </a>
    </main>
  )
}
