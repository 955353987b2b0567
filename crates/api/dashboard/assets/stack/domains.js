// The domains of a stack, which it keeps beside its Compose file.

import { stackRef } from '../api/kube.js';
import { argumentOf, outlineOf, runningVersion } from '../api/stacks.js';
import { quote } from '../core/format.js';
import { html } from '../core/html.js';
import { domainTable, hostField } from '../parts/domains.js';
import { beside, field, pick } from '../parts/form.js';
import { withPlan } from './change.js';

/** @import { Ref } from '../api/types.js' */
/** @import { Action } from '../parts/dialog.js' */
/** @import { Values } from '../parts/form.js' */
/** @import { OpenStack } from './change.js' */

/** @param {OpenStack} open @param {Ref} [app] Only this app's. */
export function stackDomains(open, app) {
  const { git } = open.stack.spec;
  const version = runningVersion(open.stack);
  const added = Object.entries(version.domains ?? {}).filter(([, { service }]) => !open.service || service === open.service)
    .map(([host, { service, port }]) => [host, `${open.name}_${service}:${port}`]);
  const given = new Set([...version.app?.hosts ?? [], ...git?.app?.hosts ?? []]);
  const own = [...added, ...(open.service && open.service !== 'web' ? [] : [...given]).map((host) => [host, `${open.name}_web`])]
    .map(([host, target]) => ({ host, target, remove: open.mayEdit ? remove(open, host) : undefined }));
  // The form starts with what this has found.
  outlineOf(open.stack);
  return domainTable(app ?? stackRef(open), own, 'From the Compose file', open.mayEdit ? add(open) : undefined);
}

/** @param {OpenStack} open @returns {Action} */
function add(open) {
  /** @type {Values} */
  const values = { host: '' };
  const host = () => values.host.toLowerCase();
  const body = () => {
    const services = outlineOf(open.stack).value?.services ?? [];
    values.service ||= open.service ?? (services.find((its) => its.ports.length || its.sites.length) ?? services[0])?.name;
    const chosen = services.find((its) => its.name === values.service);
    if (chosen && values.portOf !== chosen.name) {
      Object.assign(values, { portOf: chosen.name, port: String(chosen.sites[0]?.port ?? chosen.ports[0] ?? values.port ?? '') });
    }
    return html`${hostField(values)}
      ${beside(services.length ? pick('Service', values, 'service', services.map(({ name }) => [name])) : field('Service', values, 'service', { isRequired: true }),
        field('Port', values, 'port', { type: 'port', isRequired: true, hint: 'The port your app listens on.' }))}`;
  };
  return withPlan(open, {
    label: 'Add a domain', verb: 'Add and deploy', title: `Add a domain to ${open.name}`, body,
    command: () => `pontoon domain add --stack ${argumentOf(open)} ${quote(host() || 'HOST')} ${quote(`${values.service || 'SERVICE'}:${values.port || 'PORT'}`)}`,
    edit: () => Boolean(host() && values.service && values.port) && { addDomain: { host: host(), target: { service: values.service, port: Number(values.port) } } },
  });
}

/** @param {OpenStack} open @param {string} host @returns {Action} */
const remove = (open, host) => withPlan(open, {
  label: 'Remove', verb: 'Remove and deploy', title: `Remove ${host}?`, isDangerous: true,
  command: () => `pontoon domain rm ${quote(host)} --stack ${argumentOf(open)}`,
  edit: () => ({ removeDomain: host }),
});
