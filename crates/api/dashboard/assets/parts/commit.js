// Commits, by their messages.

import { html } from '../core/html.js';

/** @import { Version } from '../api/stacks.js' */
/** @import { Commit } from '../api/types.js' */

/** @param {Version} version @returns {Commit | undefined} */
export const commitOf = ({ commit, message = '', origin }) =>
  (commit ? { id: commit, message, hasUncommittedChanges: Boolean(origin?.commit?.hasUncommittedChanges) } : undefined);

/** The message, or the short ID if there is none. @param {Commit} commit */
export function commitLabel({ id, message, hasUncommittedChanges }) {
  const title = `${id.slice(0, 12)} ${message}${hasUncommittedChanges ? ' (uncommitted changes)' : ''}`;
  return html`<span class="commit" title=${title}><span>${message || html`<code>${id.slice(0, 7)}</code>`}</span>
    ${hasUncommittedChanges ? html`<span class="tag">uncommitted changes</span>` : ''}</span>`;
}

/** With the short ID. @param {Commit | undefined} commit */
export const commitLine = (commit) =>
  commit && html`${commit.message && html`<code class="quiet">${commit.id.slice(0, 7)}</code> `}${commitLabel(commit)}`;
