// The entry point of the web console, a single-page client of the REST API
// (docs/internals/console.md).
/// <reference types="vite/client" />
import '@fontsource-variable/inter/wght.css'
import 'uplot/dist/uPlot.min.css'
import './styles/base.css'
import './styles/layout.css'
import './styles/components.css'
import './styles/pages.css'
import { render } from 'preact'
import { App } from './app.tsx'
import { restoreTheme } from './data/theme.ts'

restoreTheme()
render(<App />, document.getElementById('app')!)
