// Package plockrelay passes POSIX lock requests and answers between the kernel and the locks worker, exactly once.
//
// The kernel never repeats a request, and it matches some answers to requests only by their order. A process that is
// killed next to a read or write of /dev/misc/dlm_plock cannot know whether that call took effect. The DLM keeper
// therefore makes those calls, and counts them. The worker counts the records in its journal, and a new worker
// compares the two counts to find what is missing.
//
// A keeper outlives upgrades, so the protocol must never change. A session has these steps:
//
//  1. The worker sends its Position, and the keeper replies with its own.
//  2. The worker sends frames that consist of a kind and MessageLen bytes. After the first acknowledgment, the keeper
//     sends the requests without any framing.
//  3. When the worker closes its direction, the keeper stops reading the device and closes the connection.
package plockrelay

import "github.com/blockhouse-san/blockhouse/internal/network/sockname"

// MessageLen is the size of a request or an answer, in bytes.
const MessageLen = 64

// The kinds of the worker's frames.
const (
	frameAnswer = 'w' // an answer for the kernel
	frameAck    = 'k' // the first eight bytes are the number of requests that the journal has
)

// Position counts the messages that one keeper has relayed. Its fields are sent in this order, in host byte order.
type Position struct {
	// Keeper is a random number that identifies the keeper. It is 0 in a journal that was written without one.
	Keeper uint64
	// Requests is the number of requests that the worker has recorded.
	Requests uint64
	// Answers is the number of answers that the worker has recorded, or that the keeper has given to the kernel.
	Answers uint64
}

// SocketPath returns the path on which the kernel's DLM keeper serves its Relay.
func SocketPath() string { return sockname.Path("@blockhouse-dlm", ".plocks") }
