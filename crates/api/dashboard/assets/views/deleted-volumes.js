// The volumes that can be undeleted: all of them, and those that a pending pod lacks.

import { may, objectOf } from '../api/kube.js';
import { claimsIn, deletedIn, mayUseVolumes, volumesIn } from '../api/volumes.js';
import { bytes, minute, seconds } from '../core/format.js';
import { html } from '../core/html.js';
import { linkTo, route } from '../core/route.js';
import { chapter, note, rowButtons, table } from '../detail/frame.js';
import { undelete } from '../detail/volume-actions.js';
import { actionButton } from '../parts/dialog.js';
import { ago, awaited, caution, failure, fullName } from '../parts/pieces.js';

/** @import { Ref } from '../api/types.js' */
/** @import { Deleted } from '../api/volumes.js' */

/** @param {Deleted[]} volumes */
const deletedTable = (volumes) => table(['Volume', 'Deleted', 'Kept until', 'Size', 'Node', ''], volumes.map((volume) => [
  html`${fullName(volume)}${volume.kind === 'mirror' ? html` <small>Its mirror, which may lack recent writes</small>` : ''}`,
  ago(seconds(volume.deleted), ' ago'), minute(seconds(volume.expires)), bytes(volume.bytes), volume.node,
  rowButtons(mayUseVolumes(volume.namespace) ? actionButton(undelete(volume), '', volume.name) : '')]));

export function deletedVolumes() {
  const { value, error } = deletedIn(route.params.ns);
  const list = value ? html`${failure(error)}${caution(value.warning)}
    ${value.deleted.length ? deletedTable(value.deleted) : note('No deleted volumes.')}` : awaited(error);
  return html`<div class="body" tabindex="0" role="group" aria-label="Deleted volumes">${chapter('Deleted volumes',
    html`${note('A deleted volume stays on its node for 7 days, unless it’s empty or the node runs low on disk space.')}${list}`,
    html`<a class="button" href=${linkTo('apps/volumes')}>Existing volumes</a>`)}</div>`;
}

/** @param {Ref} pod */
export function missingVolumes(pod) {
  const { namespace } = pod;
  /** @type {{persistentVolumeClaim?: {claimName: string}}[]} */
  const mounted = (may('get', pod) && may('list', claimsIn(namespace)) && objectOf(pod).value?.spec.volumes) || [];
  const claims = mounted.flatMap((volume) => volume.persistentVolumeClaim?.claimName ?? []);
  const existing = claims.length ? volumesIn(namespace).value?.volumes : undefined;
  const missing = existing ? claims.filter((claim) => !existing.some((volume) => volume.name && volume.claim === claim)) : [];
  const deleted = missing.length ? deletedIn(namespace).value?.deleted.filter(({ name }) => missing.includes(name)) : undefined;
  return deleted?.length ? html`<p class="label">Its volume was deleted, but the data is still there</p>${deletedTable(deleted)}` : '';
}
