// Runs the journeys: the main ones, or those that PONTOON_JOURNEYS names by parts of their names,
// or `all`. The cluster test `dashboard_journeys` makes the cluster and starts this.

import assert from 'node:assert/strict';
import { appendFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { backupsGoToABucketFromABusyServer } from './backups.js';
import * as access from './access.js';
import { browser, faults, signedIn } from './browser.js';
import { theCatalogShowsWhatIsThere } from './catalog.js';
import { powerOn, variable } from './cluster.js';
import { aCertificateSaysWhyItIsNotReady } from './custom.js';
import { aDatabaseIsAddedAndRemoved } from './databases.js';
import { everyDeployFormDeliversItsValues } from './deploys.js';
import * as editing from './editing.js';
import { aStackGetsExactlyTheReviewedEdit } from './edits.js';
import * as failures from './failures.js';
import * as jobs from './jobs.js';
import * as logs from './logs.js';
import * as notifications from './notifications.js';
import * as problems from './problems.js';
import { aFailedDeploymentIsExplainedAndLeftBehind } from './rollouts.js';
import * as safety from './safety.js';
import * as stacks from './stacks.js';
import * as traffic from './traffic.js';
import * as views from './views.js';
import * as volumes from './volumes.js';
import * as work from './work.js';

const [MAIN, OTHER] = [true, false];

/**
 * In the order in which they run. One with a parameter gets a page on which the administrator has
 * signed in.
 * @type {[(page: import('playwright-core').Page) => Promise<void>, boolean][]}
 */
const JOURNEYS = [
  [problems.aLinkSignsInOnce, MAIN],
  [problems.onePressRunsHello, MAIN],
  [problems.aPendingPodHasEachNodesReason, MAIN],
  [problems.aCrashLoopLeadsToItsLastLines, MAIN],
  [problems.aPhoneWithAKeyboardFindsTheCause, MAIN],
  [aCertificateSaysWhyItIsNotReady, MAIN],
  [work.theLogOfAnAppStaysWhereOneReads, MAIN],
  [work.aTerminalFollowsItsWindow, MAIN],
  [logs.typedTextIsLostOnlyWithConsent, MAIN],
  [logs.aLogIsSearchedByTextAndByAnyName, MAIN],
  [logs.aDeployersShellOutlivesATabAndAReplica, MAIN],
  [work.aLinkShowsTheSame, OTHER],
  [work.aChangedKeyIsNotOverwritten, MAIN],
  [work.consulsPortShowsTheCatalog, MAIN],
  [safety.aViewerSeesNoSecret, MAIN],
  [safety.anotherSiteCannotAct, MAIN],
  [safety.anAddressAloneDoesNothing, MAIN],
  [access.aSessionExpires, MAIN],
  [access.aSessionEndsWithoutLosingText, MAIN],
  [access.anIssuerSignsUsersIn, MAIN],
  [traffic.aFailingRouteAndASlowOneAreTwoClicksAway, MAIN],
  [traffic.limitedUsersSeeOnlyTheirApps, MAIN],
  [views.aNodeShowsItsPaths, MAIN],
  [views.axeFindsNothing, MAIN],
  [views.axeFindsNothingInOtherSizes, OTHER],
  [safety.hostileTextStaysText, MAIN],
  [editing.anEditIsMergedByField, MAIN],
  [editing.formsSaveTextByteForByte, MAIN],
  [backupsGoToABucketFromABusyServer, MAIN],
  [jobs.aPhoneRunsAStack, MAIN],
  [jobs.aPhoneChangesAnAppAndASecret, MAIN],
  [jobs.aPhoneAddsANodeAndAUser, MAIN],
  [notifications.aChannelIsTestedAndAProblemSilenced, MAIN],
  [everyDeployFormDeliversItsValues, MAIN],
  [stacks.aDestructiveChangeNeedsConsent, MAIN],
  [aStackGetsExactlyTheReviewedEdit, MAIN],
  [aFailedDeploymentIsExplainedAndLeftBehind, MAIN],
  [aDatabaseIsAddedAndRemoved, MAIN],
  [stacks.aTeamDeploysInItsNamespace, MAIN],
  [volumes.aTeamRestoresAndUndeletesItsVolume, MAIN],
  [volumes.namedVolumesAreDeletedTogether, MAIN],
  [stacks.aCatalogIsSearched, OTHER],
  [stacks.anImageBecomesAStack, OTHER],
  [stacks.aBuildFromGitIsWatched, OTHER],
  [notifications.theHistoryOutlivesAnApp, OTHER],
  [work.aComposeFileIsPastedIntoANamespace, OTHER],
  [work.twentyPodsAreDeleted, OTHER],
  [problems.aBadImageIsRolledBack, OTHER],
  [views.nodesShowTheirTunnel, OTHER],
  // This enables ACLs, which can close Consul's port for good. No later journey may need that port.
  [theCatalogShowsWhatIsThere, MAIN],
  [editing.aSaveSurvivesARestartOfTheManager, OTHER],
  [failures.onePressGoesOnAtAnotherManager, OTHER],
  [failures.aNodeIsDrainedAndLostAndThenTheQuorum, MAIN],
];

const wanted = process.env.PONTOON_JOURNEYS?.split(',');
const selected = JOURNEYS.filter(([{ name }, isMain]) =>
  (wanted ? wanted.some((part) => part === 'all' || name.toLowerCase().includes(part.toLowerCase())) : isMain));
assert.ok(selected.length, `PONTOON_JOURNEYS names none of ${JOURNEYS.map(([{ name }]) => name).join(', ')}`);

for (const [journey] of selected) {
  const start = Date.now();
  try {
    await powerOn();
    await (journey.length ? journey(await signedIn()) : /** @type {() => Promise<void>} */ (journey)());
    assert.deepEqual(faults, []);
    console.log(`journey ${journey.name}: passed in ${((Date.now() - start) / 1000).toFixed(1)} s`);
  } catch (error) {
    process.exitCode = 1;
    console.log(`journey ${journey.name}: FAILED`, error, faults.splice(0));
    appendFileSync(variable('PONTOON_FAILURES'), `${journey.name}: ${error instanceof Error ? error.stack : error}\n`);
    const page = browser.contexts().at(-1)?.pages()[0];
    const path = join(tmpdir(), `pontoon-${journey.name}.png`);
    await page?.screenshot({ path }).then(async () => console.log(`${path} shows ${page.url()}:\n${(await page.locator('body').innerText()).slice(0, 3000)}`), console.log);
  }
  await Promise.all(browser.contexts().map((context) => context.close()));
}
await browser.close();
