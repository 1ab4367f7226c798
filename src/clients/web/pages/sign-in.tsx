// The sign-in page. It first completes a sign-in from which the identity provider has returned, or else
// tries the token of the previous session.
import { useEffect, useState } from 'preact/hooks'
import type { Reply } from '../../../api/contract.ts'
import { verbatimInput } from '../actions/fields.tsx'
import { ErrorNote } from '../components/ui.tsx'
import { useAction } from '../data/hooks.ts'
import {
  beginSignIn,
  describeProvider,
  finishSignIn,
  hasProviderResponse,
} from '../data/provider-sign-in.ts'
import { savedToken } from '../data/session.ts'
import { Brand } from '../shell.tsx'

interface SignInProps {
  signIn: (token: string) => Promise<void>
  /** The error that ended the previous session, or null. */
  endReason: unknown
}

type Offer = Reply<'sign_in.show'>
type Attempt = ReturnType<typeof useAction>

/** Offers the identity provider, if the peer has one, and asks for a token. */
export function SignInPage({ signIn, endReason }: SignInProps) {
  const attempt = useAction(endReason)
  const [offer, setOffer] = useState<Offer | null>(null)
  useEffect(() => {
    const saved = savedToken()
    const resume = async () => {
      if (hasProviderResponse()) await attempt.run(async () => signIn(await finishSignIn()))
      // An attempt clears the error, which may say why the previous session has ended.
      else if (saved !== null) await attempt.run(() => signIn(saved))
    }
    const none = { provider: null, has_projects: false }
    const offered = describeProvider().catch(() => none)
    void resume().then(async () => setOffer(await offered))
  }, [])
  if (!offer) return <p class="loading">Loading…</p>
  return (
    <main class="sign-in">
      <Brand />
      <div class="card">
        <h1>Sign in</h1>
        <ErrorNote error={attempt.error} />
        {offer.provider && <ProviderForm {...{ offer, attempt }} />}
        <TokenForm {...{ signIn, attempt }} isOnly={!offer.provider} />
      </div>
      <a class="muted" href="./licenses.txt">
        Third-party licenses
      </a>
    </main>
  )
}

function ProviderForm({ offer, attempt }: { offer: Offer; attempt: Attempt }) {
  const [project, setProject] = useState('')
  return (
    <form
      onSubmit={event => {
        event.preventDefault()
        void attempt.run(() => beginSignIn(project.trim() || null))
      }}
    >
      {offer.has_projects && (
        <label class="field">
          Project (optional)
          <input onInput={event => setProject(event.currentTarget.value)} {...verbatimInput} />
        </label>
      )}
      <button type="submit" class="primary" disabled={attempt.isBusy}>
        Continue with {offer.provider}
      </button>
    </form>
  )
}

function TokenForm(props: Pick<SignInProps, 'signIn'> & { attempt: Attempt; isOnly: boolean }) {
  const { signIn, attempt, isOnly } = props
  const [token, setToken] = useState('')
  return (
    <form
      onSubmit={event => {
        event.preventDefault()
        void attempt.run(() => signIn(token.trim()))
      }}
    >
      <label class="field">
        Token
        <input
          type="password"
          autofocus={isOnly}
          required
          onInput={event => setToken(event.currentTarget.value)}
          {...verbatimInput}
        />
      </label>
      <button type="submit" class={isOnly ? 'primary' : undefined} disabled={attempt.isBusy}>
        Sign in
      </button>
      <div class={isOnly ? 'help' : undefined}>
        <p class="muted">To create a token, run this on any peer:</p>
        <code>shoal token create NAME --role operator</code>
      </div>
    </form>
  )
}
