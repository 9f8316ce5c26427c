// Explains the errors of the API. Many share a status code, so clients tell them apart by etcd's fixed messages.

const EXPLANATIONS = [
  [/key is not provided/, "the key has no name. Type one, and save again."],
  [/request is too large|message larger than max/, "the key and its value exceed the member's --max-request-bytes. Shorten the value, or raise that limit."],
  [/database space exceeded/, "the database or a member's memory is full. Delete keys and compact, or raise the limit."],
  [/too many requests/, "the member is overloaded, or limits this client. Wait a moment, and try again."],
  [/permission denied/, "you do not have permission for this. Ask an administrator for a role that grants it."],
  [/corrupt cluster/, "the cluster has a CORRUPT alarm. Resolve the alarm first."],
  [/no leader/, "the cluster has no leader. If that lasts, start or reconnect the members that are down."],
  [/leader changed/, "the cluster elected a new leader during the request. Try again."],
  [/server stopped/, "this member is stopping. Use the dashboard of another member, or wait for its restart."],
  [/request timed out|deadline exceeded|request cancell?ed/, "the cluster did not complete the request in time. Check the Cluster view for members that are down or slow, and try again."],
  [/has been compacted/, "that revision has been compacted. Only a backup can still have it."],
  [/future revision/, "the cluster has been restored to an earlier revision. Reload the page."],
  [/not supported for learner/, "this member is a learner. Use the dashboard of a voting member."],
  [/authentication failed/, "the user name or the password is wrong."],
  [/user name is empty|invalid auth token|revision of auth store is old/, "your session had ended. Try again after logging in."],
  [/^(no response within \d+ s|the connection to this member failed)$/, "$1. Check that the member is running and reachable."],
];

/** What happened and what to do, to follow a colon. Any other message, such as trioetcd's own, is passed on. */
export function explanationOf({ message }) {
  const [pattern, explanation] = EXPLANATIONS.find(([known]) => known.test(message)) ?? [];
  if (!pattern) return message.replace(/^(rpc error: code = \w+ desc = )?(etcdserver: )?/, "");
  return message.match(pattern)[0].replace(pattern, explanation);
}

/** Why the member no longer accepts the session whose request failed. */
export function whySessionEnded({ message }, { hadToken, wasAnonymous }) {
  if (wasAnonymous) return "Authentication has been enabled on this cluster.";
  if (/revision of auth store is old/.test(message)) return "Your session has ended, because the users or permissions have changed.";
  if (!hadToken) return "";
  return "Your session has ended. It has expired, the member has restarted, or your user has been changed or deleted.";
}
