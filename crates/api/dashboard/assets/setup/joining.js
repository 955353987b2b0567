// The command that joins another server. Its token is fetched only on request.

import { adminPath } from '../api/admin.js';
import { requestJson } from '../api/http.js';
import { link } from '../api/live.js';
import { count, minute, seconds } from '../core/format.js';
import { html } from '../core/html.js';
import { linkTo } from '../core/route.js';
import { chapter, facts, note } from '../detail/frame.js';
import { actionButton } from '../parts/dialog.js';
import { pick, tick } from '../parts/form.js';
import { command } from '../parts/pieces.js';

/** @import { Action } from '../parts/dialog.js' */

export function joining() {
  const [managers, total] = [link.cluster?.managers.length ?? 0, link.cluster?.nodes?.total ?? 0];
  return chapter('Add a node', html`${note('Add another Linux server with one command, and it’s ready to run your apps.')}
    ${facts([
      ['Now', html`<a href=${linkTo('nodes')}>${count(managers, 'manager')} and ${count(Math.max(0, total - managers), 'worker')}</a>`],
      ['A manager', 'Runs apps and stores the cluster state. Three managers can survive one failure, but two can’t.'],
      ['A worker', 'Only runs apps.'],
    ])}`, actionButton(join(managers), 'primary'));
}

/** @param {number} managers @returns {Action} */
function join(managers) {
  const values = { role: managers === 2 ? 'manager' : 'worker', rotate: '' };
  return {
    label: 'Add a node', verb: 'Show the command', title: 'Add a node',
    body: () => html`${pick('Role', values, 'role', [['worker', 'Worker'], ['manager', 'Manager']])}
      ${managers === 1 && values.role === 'manager' ? note('With two managers, you lose quorum if either fails. Add a third soon.') : ''}
      ${tick('Create a new token and revoke the current token', values, 'rotate')}`,
    command: () => `pontoon join-token ${values.role}${values.rotate ? ' --rotate' : ''}`,
    async run() {
      const json = { role: values.role, rotate: Boolean(values.rotate) };
      /** @type {{token: string, address: string, expires: string | null}} */
      const { token, address, expires } = await requestJson(adminPath('join-token'), { method: 'POST', json });
      return {
        title: `Join a ${values.role}`,
        view: html`<p>Copy the <code>pontoon</code> binary to the new server, and run this there as root:</p>
          ${command(`pontoon install --join ${token}@${address}`)}
          ${note(`Anyone with this token can add a ${values.role}${expires ? `, until ${minute(seconds(expires))}` : ''}. The server appears under Nodes once it has joined.`)}`,
      };
    },
  };
}
