// Display names of states and gates, and the advice for each.

// Names of the states, the most urgent first.
export const STATES = {
  unhealthy: 'Unhealthy',
  failed: 'Failed',
  blocked: 'Blocked',
  gone: 'Gone',
  behind: 'Behind',
  offline: 'Offline',
  waiting: 'Waiting',
  installing: 'Installing',
  current: 'Up to date',
};

// States that need an operator.
export const PERSON = ['unhealthy', 'failed', 'blocked', 'behind'];

// For each closed gate: a short reason, advice, and optionally a command. PRODUCT and CHANNEL are replaced.
export const GATES = {
  channel: ['The channel has no release', 'Check the name of the channel, or publish a release.'],
  platform: ['There is no build for its platform', 'Publish one with --platform.'],
  version: ['It runs a newer release than the channel has', 'Publish a higher version, or allow a downgrade.'],
  min_from: ['An intermediate release is missing', 'Publish a release that this version can install.'],
  floor: ['The release is below the security floor, or below an irreversible one', 'Publish a higher version.'],
  yank: ['The release was yanked', 'Publish a higher version.'],
  halt: ['The release is halted', 'Publish a fix. If only the machines were at fault, run at the seed:', 'updraft channel resume PRODUCT:CHANNEL'],
  pause: ['The channel is paused', 'To resume, run at the seed:', 'updraft channel resume PRODUCT:CHANNEL'],
  quarantine: ['The release failed', 'The install is retried later. To retry now, run on the machine:', 'updraft install PRODUCT'],
  hold: ['Held by an operator', 'Remove the hold on the machine:', 'updraft unhold PRODUCT'],
  machine: ['A problem on the machine blocks the install', 'See the reason: free some space, correct the owner of the files, or let the node restart the service.'],
  clock: ['The clock is wrong', 'Set the clock of the machine.'],
  rollout: ['The rollout has not reached it yet', 'If no stage reaches it, set the next ones at the seed. To update now, run on the machine:', 'updraft install PRODUCT --now'],
  window: ['Outside its maintenance window', 'Nothing to do. To update earlier, run on the machine:', 'updraft install PRODUCT --now'],
  freshness: ['The signed metadata is too old', 'Check that the seed runs and that the machine reaches a peer.'],
  equivocation: ['Two signed files contradict each other', 'A key may be stolen. Replace the timestamp key.'],
  consent: ['The pre-install hook defers the install', 'Nothing to do. To update earlier, run on the machine:', 'updraft install PRODUCT --now'],
  turn: ['Waiting for its turn in a rolling update', 'Nothing to do, unless the reason names a machine that is down or unhealthy.'],
};

const UNKNOWN = {
  unhealthy: ['The service fails its health check', 'Repair the cause, or publish a fix. The machine takes it without waiting for a turn.'],
  failed: ['The release failed', 'The install is retried later. To retry now, run on the machine:', 'updraft install PRODUCT'],
  behind: ['No reason was reported', 'Run on the machine:', 'updraft status --explain'],
  installing: ['Installing now', 'Nothing to do.'],
  blocked: ['A condition is not met', 'Run on the machine:', 'updraft status --explain'],
  offline: ['Not connected', 'It updates when it connects again.'],
  gone: ['Not connected for a long time', 'Start the machine. If it is gone for good, remove it from the list:', 'updraft fleet forget NAME'],
  current: ['Up to date', 'Nothing to do.'],
};

// `{ title, todo, command }` of a machine, or of a group of machines. Machines choose their own names, so a name must not
// get into a command.
export function explain({ state, gate, product, channel, id }) {
  const [title, todo, command] = GATES[gate] ?? UNKNOWN[state] ?? [gate ?? 'Unknown', ''];
  const fill = { PRODUCT: product, CHANNEL: channel, NAME: id?.slice(-8) ?? 'NAME' };
  return { title, todo, command: command?.replace(/PRODUCT|CHANNEL|NAME/g, (word) => fill[word]) };
}
