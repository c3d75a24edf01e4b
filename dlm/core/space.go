// Package core implements the decisions of the lock manager: which locks are granted in which mode,
// which requests wait, and which holders block them. It uses the modes, flags and rules of the
// Linux kernel's DLM, which inherited them from VMS. The caller submits operations and collects the
// resulting client callbacks from Calls.
//
// Several nodes share a lockspace. Each resource has a master node, which keeps the resource's
// queues. The master is the node that requested the resource first, or a node that has since been
// its only user. The other nodes know only their own locks on the resource. The directory node,
// which is chosen by the hash of the resource name, records which node is the master. The nodes
// exchange messages through Messages and Receive. When the membership changes, Stop and Start run
// lock recovery; see recover.go.
//
// The package is pure: it uses no clock, randomness, files, sockets or goroutines, and it does not
// define a wire format.
package core

// Maximum lengths of names and value blocks, in bytes.
const (
	MaxName  = 64
	MaxValue = 4096
)

// LockID identifies a lock in a Space. An ID is never reused.
type LockID uint64

// Config holds the parameters of a lockspace. All fields except Node are the same on every node.
type Config struct {
	Node uint32 // ID of this node; not 0
	// ValueLen is the length of a value block in bytes: a multiple of 8, at most MaxValue. Zero
	// means 32.
	ValueLen int
	// Tokens is the number of tokens after which a generation is exhausted; see Spent. Zero means
	// half of the generation's token range.
	Tokens uint64
}

// Request describes a client's request for a new lock or for a conversion.
type Request struct {
	Name  []byte // resource name, 1 to MaxName arbitrary bytes; unused for conversions
	Mode  Mode
	Flags Flags
	// Begin is the start of the byte range [Begin, End) that a new lock covers. A byte-range lock
	// must use NL, PR or EX, and has no value block.
	Begin uint64
	// End is the exclusive end of the byte range. Zero means the end of the resource.
	End uint64
	// Value is the value block to write if ValBlk is set. Nil means the value that the lock last
	// read or wrote.
	Value  []byte
	Client uint32 // owner of the lock; see Exit
	Cookie uint64 // returned with each Call
	Notify bool   // requests a Call when the lock blocks another request
}

// Call is a callback to a client: either a completion or a blocking notification. Calls are
// delivered in order.
type Call struct {
	Lock   LockID
	Client uint32
	Cookie uint64
	Status Status // result of the operation; 0 for a blocking notification
	Mode   Mode   // mode now granted, or mode that the blocked request needs
	Marks  Marks
	Token  uint64 // of the grant; higher than all earlier tokens of the resource
	Value  []byte // set with ValBlk; valid until Clear
	Later  bool   // delivery may be delayed until the client's next Call
}

// Space holds one node's share of a lockspace.
type Space struct {
	node     uint32
	valueLen int
	tokens   uint64
	patience int

	locks     slab[lock]
	resources slab[resource]
	blocks    blocks
	buckets   []uint32 // first resource in each hash bucket
	idle      []uint32 // resources that had no locks at some point; see Sweep
	count     uint64   // latest token or queue position issued
	given     uint64   // highest count of any master that gave up a resource; see MsgRemove

	recovery
	calls  []Call
	sends  []Message
	values []byte // backing memory for the byte slices in calls and sends
	zeros  []byte // an empty value block
}

// queue identifies the queue that a lock is in.
type queue uint8

const (
	nowhere queue = iota
	granted
	converting
	waiting
	unanswered // a new lock for which no master has replied yet
)

// list is a doubly linked queue of locks. It holds the slab indexes of both ends.
type list struct{ head, tail uint32 }

type resource struct {
	hash   uint32
	next   uint32  // next resource in the hash bucket
	name   uint32  // reference into blocks
	value  uint32  // reference into blocks; 0 until a value is written
	queues [4]list // granted, converting, waiting, unanswered
	seq    uint32  // number of writes to the value block
	master uint32  // master node; 0 if unknown
	dir    uint32  // on the directory node: the recorded master, or 0 for none
	born   uint32  // generation in which recovery assigned the master, or 0
	length uint8   // of the name
	state  resourceState
	user   uint8 // low bits of the last node to request it while it had no locks
	uses   uint8 // number of consecutive requests by user; see shouldMove
}

type resourceState uint8

const (
	valueDoubtful resourceState = 1 << iota // a writer failed to update the value block
	listed                                  // the resource is in Space.idle
	unused                                  // had no locks at the last Sweep
	asking                                  // a directory lookup is in progress
	proven                                  // recovery: a holder confirms that the value is the latest
	parted                                  // a lock covers only a byte range
)

type lock struct {
	res        uint32 // index of the resource; 0 if the record is free
	prev, next uint32 // in its queue
	gen        uint32 // generation of the record; upper half of the LockID
	peer       uint32 // node that owns the lock; 0 for this node
	client     uint32
	flags      Flags
	op         uint32 // sequence number of the latest operation
	remote     LockID // ID of the lock on the other node (its master or its owner)
	cookie     uint64
	token      uint64
	place      uint64 // position in its queue, ascending
	part       byteRange
	value      uint32 // reference into blocks
	seq        uint32 // resource.seq at the time when value matched the resource
	queue      queue
	granted    Mode
	requested  Mode
	blocked    Mode // strongest blocked mode that the holder was notified of
	marks      Marks
	state      lockState
	doing      operation // operation in progress
	result     Status    // of the latest operation; used to answer a resent request
}

type lockState uint8

const (
	notify     lockState = 1 << iota // the client wants blocking notifications
	silent                           // the client has exited
	orphaned                         // the lock remains although its client has exited
	cancelling                       // the pending request is to be canceled
	ending                           // to be unlocked as soon as the master replies
	current                          // has read or written the value, and has excluded writers since
	sent                             // the operation or its reply is in flight
	doubted                          // a master may have received the request before a recovery
)

// operation is the kind of operation that a client has requested on a lock.
type operation uint8

const (
	idle operation = iota
	asks
	converts
	unlocks
)

// New returns an empty Space. The Space grants no locks before Start.
func New(c Config) *Space {
	if c.ValueLen == 0 {
		c.ValueLen = 32
	}
	if c.Tokens == 0 {
		c.Tokens = 1 << (tokenBits - 1)
	}
	return &Space{
		node: c.Node, valueLen: c.ValueLen, tokens: c.Tokens, patience: patience,
		buckets: make([]uint32, 64), zeros: make([]byte, c.ValueLen),
	}
}

// Spent reports whether a new generation is needed, because the tokens would otherwise run into the
// range of the next generation.
func (s *Space) Spent() bool { return s.stage == running && s.count-s.gen<<tokenBits >= s.tokens }

// Calls returns the client callbacks that were produced since the last Clear.
func (s *Space) Calls() []Call { return s.calls }

// Clear discards the pending Calls and Messages. Their memory is reused.
func (s *Space) Clear() {
	clear(s.calls)
	clear(s.sends)
	s.calls, s.sends, s.values = s.calls[:0], s.sends[:0], s.values[:0]
}

// Len returns the number of locks and resources. A resource outlives its last lock until Sweep
// removes it.
func (s *Space) Len() (locks, resources int) { return s.locks.live(), s.resources.live() }

func (s *Space) next() uint64 {
	s.count++
	return s.count
}

// find returns the index and record of the lock with the given ID, or 0 and nil.
func (s *Space) find(id LockID) (uint32, *lock) {
	i := uint32(id)
	if i == 0 || i > s.locks.used {
		return 0, nil
	}
	if l := s.locks.at(i); l.res != 0 && l.gen == uint32(id>>32) {
		return i, l
	}
	return 0, nil
}

func (s *Space) id(i uint32, l *lock) LockID { return LockID(l.gen)<<32 | LockID(i) }

func (s *Space) name(r *resource) []byte { return s.blocks.bytes(r.name, int(r.length)) }

// lookup returns the index of the named resource, or 0 if it does not exist.
func (s *Space) lookup(name []byte, hash uint32) uint32 {
	for i := s.buckets[hash&uint32(len(s.buckets)-1)]; i != 0; {
		r := s.resources.at(i)
		if r.hash == hash && string(s.name(r)) == string(name) {
			return i
		}
		i = r.next
	}
	return 0
}

// resource returns the index of the named resource, and creates the resource if necessary.
func (s *Space) resource(name []byte) uint32 {
	hash := Hash(name)
	if i := s.lookup(name, hash); i != 0 {
		return i
	}

	if s.resources.live() >= len(s.buckets) {
		s.grow()
	}
	i, r := s.resources.take()
	*r = resource{hash: hash, name: s.blocks.put(name), length: uint8(len(name))}
	b := &s.buckets[hash&uint32(len(s.buckets)-1)]
	r.next, *b = *b, i
	return i
}

func (s *Space) grow() {
	old := s.buckets
	s.buckets = make([]uint32, 2*len(old))
	for _, i := range old {
		for i != 0 {
			r := s.resources.at(i)
			next := r.next
			b := &s.buckets[r.hash&uint32(len(s.buckets)-1)]
			r.next, *b = *b, i
			i = next
		}
	}
}

// forget frees a resource that has no locks.
func (s *Space) forget(i uint32) {
	r := s.resources.at(i)
	b := &s.buckets[r.hash&uint32(len(s.buckets)-1)]
	for *b != i {
		b = &s.resources.at(*b).next
	}
	*b = r.next

	s.blocks.drop(r.name, int(r.length))
	s.blocks.drop(r.value, s.valueLen)
	*r = resource{}
	s.resources.give(i)
}

func (r *resource) empty() bool {
	return !r.known() && r.queues[3].head == 0
}

// known reports whether the resource has a lock that a master has granted or queued.
func (r *resource) known() bool {
	return r.queues[0].head != 0 || r.queues[1].head != 0 || r.queues[2].head != 0
}

// Sweep frees the resources that have had no locks since the previous Sweep. The caller runs it
// every few seconds. A value block is discarded with the last lock on its resource, so a client
// that wants to preserve the value must hold an NL lock.
func (s *Space) Sweep() {
	if s.stage != running {
		return
	}
	keep := s.idle[:0]
	for _, i := range s.idle {
		r := s.resources.at(i)
		switch {
		case !r.empty() || r.state&asking != 0 || r.dir != 0 && r.dir != s.node:
			r.state &^= listed | unused
		case r.state&unused != 0:
			s.releaseMastership(r)
			s.forget(i)
		default:
			r.state |= unused
			keep = append(keep, i)
		}
	}
	s.idle = keep
}

// markIdle adds a resource to the idle list for Sweep if it has no locks.
func (s *Space) markIdle(i uint32, r *resource) {
	r.state &^= unused
	if r.empty() && r.state&listed == 0 {
		r.state |= listed
		s.idle = append(s.idle, i)
	}
}

// push adds a lock to a queue of its resource. The lock must not be in any queue.
func (s *Space) push(r *resource, i uint32, l *lock, q queue) {
	at := &r.queues[q-granted]
	l.queue = q
	if l.part != (byteRange{}) {
		r.state |= parted
	}
	if l.flags&HeadQue != 0 && (q == converting || q == waiting) {
		l.prev, l.next = 0, at.head
	} else {
		l.prev, l.next = at.tail, 0
	}

	if l.prev != 0 {
		s.locks.at(l.prev).next = i
	} else {
		at.head = i
	}
	if l.next != 0 {
		s.locks.at(l.next).prev = i
	} else {
		at.tail = i
	}
}

// pull removes a lock from its queue.
func (s *Space) pull(r *resource, l *lock) {
	if l.queue == nowhere {
		return
	}
	at := &r.queues[l.queue-granted]
	if l.prev != 0 {
		s.locks.at(l.prev).next = l.next
	} else {
		at.head = l.next
	}
	if l.next != 0 {
		s.locks.at(l.next).prev = l.prev
	} else {
		at.tail = l.prev
	}
	l.queue, l.prev, l.next = nowhere, 0, 0
}

// free removes a lock from its queue and frees its record.
func (s *Space) free(r *resource, i uint32, l *lock) {
	s.pull(r, l)
	s.blocks.drop(l.value, s.valueLen)
	s.markIdle(l.res, r)
	*l = lock{gen: l.gen + 1}
	s.locks.give(i)
}
