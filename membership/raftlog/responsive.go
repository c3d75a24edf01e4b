package raftlog

import "time"

// Hears returns the voters that accepted a heartbeat from this leader that is younger than within.
// The result includes the leader itself. The remaining voters cannot contribute to its majority,
// even if they send it other messages.
func (n *Node) Hears(within time.Duration) []string {
	voters := n.Configuration().Voters()
	out := n.trans.responsive(voters, n.raft.CurrentTerm(), within)
	for _, v := range voters {
		if v == n.cfg.Name {
			out = append(out, v)
		}
	}
	return out
}
