// Package ipc implements the protocol between the control process and its workers. It uses one
// Unix socket per worker and JSON frames, and enforces the rules of SAFETY §2 on both ends.
//
// The worker listens, so that it can outlive the control process. The control process dials, and
// redials when necessary. A frame has this layout:
//
//	+----------------+----------------------------------+
//	| u32 big-endian | JSON {"t": type, "b": body}      |
//	| length of JSON | at most MaxFrame bytes           |
//	+----------------+----------------------------------+
//
// The control process sends hello, state, lease, reply and shutdown frames. The worker sends hello,
// refused, report and request frames. States and leases carry a stamp {FSM index, view, epoch}. A
// worker remembers the highest stamp it has seen and rejects lower ones. If two control processes
// connect, it follows the one with the higher control incarnation.
//
// A State is a complete snapshot, not an incremental step. The worker reconciles its actual state
// with it, so a repeated frame has no effect. To save bandwidth, data that the other end of the
// connection already has is omitted on the wire, and such frames are numbered. A gap in the numbers
// closes the connection, and the next connection starts with the full data.
//
// Informational data (statistics, events and status) is queried with Ask and Status, over separate
// connections that need no hello.
package ipc
