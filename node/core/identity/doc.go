// Package identity stores a node's identity, its keys, and the information about the cluster that
// the node needs before it has contacted any peer. It renews and rotates the keys on disk, and
// destroys them when the node leaves.
//
// A node stores these keys in its data directory:
//
//	pki/node.key      the node's own key, generated locally and never sent anywhere
//	pki/ca.key        the CA key, which signs certificates; not on a witness
//	pki/standing.key  the key that seals the arbiter's token in standing.json
//	node.json         the gossip key, and the key that seals the secrets in the Raft log
//	standing.json     the arbiter's token
package identity
