// Package lease grants and renews node leases. A member sends a Renewal, which also reports the
// node's state. The leader responds with a Grant or a Denial. A change between two renewals travels as a
// report, which costs the leader neither a verification of its leadership nor a grant.
//
//   - Renewer is the member side. It keeps sending renewals to the presumed leader, and opens
//     another stream when one goes silent.
//   - Granter is the leader side. It grants a lease only after it has verified its leadership.
//   - Table is the leader's record of renewals. It determines which nodes are lost and which nodes
//     the others should probe.
//   - Prober probes a node when the leader needs to know whether other nodes can reach it.
//
// To report something new with each renewal, add a field to Renewal. Status reads the field through
// Seen, so no code has to copy it.
package lease
