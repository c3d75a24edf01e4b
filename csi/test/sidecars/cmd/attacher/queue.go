package main

import (
	"context"
	"sync"
	"time"

	storagev1 "k8s.io/api/storage/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/workqueue"
	"k8s.io/klog/v2"
)

// serve calls sync for each VolumeAttachment that is created or deleted, and repeats the calls that
// fail. It returns when ctx is done.
func (a *attacher) serve(ctx context.Context, workers int) {
	queue := workqueue.NewTypedRateLimitingQueue(
		workqueue.NewTypedItemExponentialFailureRateLimiter[string](time.Second, 5*time.Minute))
	_, informer := cache.NewInformerWithOptions(cache.InformerOptions{
		ListerWatcher: cache.NewListWatchFromClient(a.client.StorageV1().RESTClient(), "volumeattachments", "", fields.Everything()),
		ObjectType:    &storagev1.VolumeAttachment{},
		Handler: cache.ResourceEventHandlerFuncs{
			AddFunc: func(added any) { queue.Add(added.(*storagev1.VolumeAttachment).Name) },
			UpdateFunc: func(before, after any) { // the attacher's own updates must not shorten the delay after an error
				old, now := before.(*storagev1.VolumeAttachment), after.(*storagev1.VolumeAttachment)
				if old.UID != now.UID || !old.DeletionTimestamp.Equal(now.DeletionTimestamp) {
					queue.Add(now.Name)
				}
			},
		},
	})
	var wg sync.WaitGroup
	for range workers {
		wg.Go(func() {
			for name, closed := queue.Get(); !closed; name, closed = queue.Get() {
				if err := a.sync(ctx, name); err != nil {
					klog.ErrorS(err, "VolumeAttachment not processed", "name", name)
					queue.AddRateLimited(name)
				} else {
					queue.Forget(name)
				}
				queue.Done(name)
			}
		})
	}
	informer.RunWithContext(ctx)
	queue.ShutDown()
	wg.Wait()
}
