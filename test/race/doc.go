// Package race keeps a cluster busy whose control processes and workers were built with the race
// detector. In the other tests of real processes, -race instruments only the client.
package race
