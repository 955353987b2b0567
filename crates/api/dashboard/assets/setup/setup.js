// Setup: what an operator sets once. Notifications, logins to registries, backups, users, and more nodes.

import { isAdministrator } from '../api/admin.js';
import { loading } from '../core/frame.js';
import { html, keyed } from '../core/html.js';
import { linkTo, route } from '../core/route.js';
import { empty, tabs } from '../parts/pieces.js';
import { backups } from './backups.js';
import { channels } from './channels.js';
import { joining } from './joining.js';
import { logins } from './logins.js';
import { silences } from './silences.js';
import { users } from './users.js';

/** Path, title, view, and whether it takes all permissions. @type {[string, string, () => import('../core/html.js').View, boolean][]} */
const SECTIONS = [
  ['', 'Alerts', () => html`${channels()}${silences()}`, false],
  ['registries', 'Registries', logins, false],
  ['backups', 'Backups', backups, true],
  ['users', 'Users', users, true],
  ['nodes', 'Add a node', joining, true],
];

export function setup() {
  const [section, title, view, isRestricted] = SECTIONS.find(([path]) => path === route.section) ?? SECTIONS[0];
  const isAllowed = isAdministrator();
  const links = SECTIONS.filter(([path, , , restricted]) => isAllowed || !restricted || path === section)
    .map(([path, title]) => ({ title, link: linkTo(path ? `setup/${path}` : 'setup'), isCurrent: path === section }));
  const content = !isRestricted || isAllowed ? view() : isAllowed === undefined ? loading
    : empty('You don’t have access to this page', 'You need full access to the cluster, such as the cluster-admin role.');
  return html`${tabs('Settings', links)}${keyed(section, html`<div class="body" tabindex="0" role="group" aria-label=${title}>${content}</div>`)}`;
}
