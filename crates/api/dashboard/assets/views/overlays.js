// Opens the dialogs whose code is fetched on first use.

import { lazy } from '../core/frame.js';
import { show } from '../parts/dialog.js';
import { search } from './search.js';

export const openSearch = () => show('Search', search, 'search');

export const openDeploy = () =>
  show('Deploy', () => lazy('deploy', () => import('../deploy/deploy.js'), (module) => module.deploy()), 'wide');

export const openKeys = () =>
  show('Keys', () => lazy('account', () => import('./account.js'), (module) => module.keyList()));

export const openAccount = () =>
  show('Settings', () => lazy('account', () => import('./account.js'), (module) => module.account()), 'corner');
