// Package test is proof: its sub-packages run whole programs and real peers.
//
//	test/smoke     one real cluster that fails over, for the unit tier
//	test/compat    the interfaces that the releases promised
//	test/interop   our target and tools under other people's programs
//	test/lab       a real Linux kernel as a process (User Mode Linux) as the peer
//	test/e2e       clusters of real processes in network namespaces, with faults
//	test/sim       seeded simulations of the pure cores
//	test/bench     ratios against peers in the same run
//
// The tests of a single package are next to that package. README.md describes the tiers
// that select which tests run.
//
// Everything may be imported here; nothing imports it.
package test
