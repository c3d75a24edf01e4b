// Package services measures how long a service is unavailable after its node loses power. It
// compares the result with corosync and Pacemaker with Debian's defaults, alternating within one
// run. Power fencing takes no time for either side (fence_dummy). It is a benchmark, not a test,
// and `make bench-services` runs it.
package services
