package plugin

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// queueTime is how long a call waits for an earlier operation on the same object.
const queueTime = 10 * time.Second

// Operations runs one operation at a time for each volume or snapshot. An operation outlives a
// caller that gives up, because a slow step would otherwise start over at every retry.
type Operations struct {
	limit time.Duration
	log   *zap.Logger
	wg    sync.WaitGroup

	mu      sync.Mutex
	running map[string]*operation
	// unreported has the error of each object whose last operation failed after its caller had left.
	unreported map[string]error
}

type operation struct {
	name    string
	started time.Time
	done    chan struct{}
	err     error // valid once done is closed
	earlier error // the unreported error of the previous operation, if any
}

// NewOperations returns Operations whose contexts expire after limit.
func NewOperations(limit time.Duration, log *zap.Logger) *Operations {
	return &Operations{limit: limit, log: log, running: map[string]*operation{}, unreported: map[string]error{}}
}

// Wait returns when all operations have finished.
func (o *Operations) Wait() { o.wg.Wait() }

// Run runs f as the operation name on an object. It returns ABORTED if the object stays busy, and
// DEADLINE_EXCEEDED if ctx ends before f returns.
func Run[T any](ctx context.Context, o *Operations, name, object string, f func(context.Context) (*T, error)) (*T, error) {
	op, err := o.begin(ctx, name, object)
	if err != nil {
		return nil, err
	}
	var result *T
	o.wg.Go(func() {
		own, cancel := context.WithTimeout(context.WithoutCancel(ctx), o.limit)
		defer cancel()
		result, op.err = f(own)
		o.finish(op, object, ctx.Err() == nil)
	})
	select {
	case <-op.done:
		return result, op.err
	case <-ctx.Done():
		return nil, op.busy(codes.DeadlineExceeded, object)
	}
}

func (o *Operations) begin(ctx context.Context, name, object string) (*operation, error) {
	ctx, cancel := context.WithTimeout(ctx, queueTime)
	defer cancel()
	for {
		op, mine := o.tryBegin(name, object)
		if mine {
			return op, nil
		}
		select {
		case <-op.done:
		case <-ctx.Done():
			return nil, op.busy(codes.Aborted, object)
		}
	}
}

// tryBegin returns the operation that holds an object, and reports whether it is new.
func (o *Operations) tryBegin(name, object string) (*operation, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if other := o.running[object]; other != nil {
		return other, false
	}
	o.running[object] = &operation{name: name, started: time.Now(), done: make(chan struct{}), earlier: o.unreported[object]}
	delete(o.unreported, object)
	return o.running[object], true
}

func (o *Operations) finish(op *operation, object string, reported bool) {
	o.log.Info("operation finished", zap.String("operation", op.name), zap.String("object", object),
		zap.Duration("duration", time.Since(op.started)), zap.Error(op.err))
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.running, object)
	if op.err != nil && !reported {
		o.unreported[object] = op.err
	}
	close(op.done)
}

func (op *operation) busy(code codes.Code, object string) error {
	advice := "next: wait, or follow its progress with kubectl logs for the driver's pod"
	if op.earlier != nil {
		advice = "the previous operation failed: " + Status(op.earlier).Message()
	}
	return status.Errorf(code, "the operation %q on %s has been running for %v; %s", op.name, object,
		time.Since(op.started).Round(time.Second), advice)
}
