// Package recovery tests the operations that roll back the Raft log or change who belongs to a
// cluster, alone and in combination, on real processes (docs/design/rollback.md).
//
// TestCombinations runs a sample of all sequences. In the soak tier, TestAllCombinations runs every
// ordered pair and 100 random triples, or as many of them as fit into BLOCKHOUSE_DURATION.
// RECOVERY_RUN runs sequences of your choice:
//
//	RECOVERY_RUN='3:force,replace 2:arbiter,restore' BLOCKHOUSE_TIER=integration go test -run TestCombinations ./test/recovery
package recovery
