// Package agent runs unmodified ClusterLabs fence agents. An agent is a program named fence_* that
// reads name=value lines from standard input, performs one action and exits with 0 on success
// (FenceAgentAPI).
//
// The following rules cover what the API leaves open and what agents get wrong:
//
//   - Options are passed on standard input and never in argv, where any user could read the
//     passwords. The input is complete in memory before the agent starts, so an agent never sees
//     partial input.
//   - action= is the first line of every input. Without it an agent would reboot the node, because
//     that is its default, so this package cannot build such an input.
//   - An action is run only if the agent's metadata advertises it. Even off must be advertised.
//   - Old option names (port, ipaddr, login, passwd, option …) are translated according to
//     obsoletes= and deprecated= in the metadata. Untranslated, option=status would make an agent
//     reboot the node.
//   - Each run has its own process group and a timeout. The whole group is killed at the timeout,
//     when the context is done, and when the agent exits, because a leftover child could
//     power-cycle a healthy node. A timeout is always a failure.
//   - The last MaxOutput bytes of the output are kept, with secrets masked.
//
// Built-in agents (Builtin) run under the same rules.
//
// The package makes no decisions. fence/plan determines what to run, and node/ records each attempt
// before it calls Run.
package agent
