package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/kubernetes-csi/csi-lib-utils/accessmodes"
	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
)

const (
	// finalizer keeps a VolumeAttachment until its volume is detached.
	finalizer = "external-attacher/csi-blockhouse-io"
	// nodeIDKey is the annotation with the node's ID, because the node may be gone at the detachment.
	nodeIDKey = "csi.alpha.kubernetes.io/node-id"
)

// attacher makes the driver's attachments follow the VolumeAttachments.
type attacher struct {
	client  kubernetes.Interface
	driver  csi.ControllerClient
	timeout time.Duration
}

// object is a part of a JSON merge patch. A nil value removes its field.
type object = map[string]any

// sync attaches or detaches the volume of a VolumeAttachment, and records a failure in its status.
func (a *attacher) sync(ctx context.Context, name string) error {
	va, err := a.client.StorageV1().VolumeAttachments().Get(ctx, name, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err):
		return nil
	case err != nil:
		return err
	case va.Spec.Attacher != driverName, va.Status.Attached && va.DeletionTimestamp == nil:
		return nil
	}
	change, errorField := a.attach, "attachError"
	if va.DeletionTimestamp != nil {
		change, errorField = a.detach, "detachError"
	}
	limited, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	if err := change(limited, va); err != nil {
		failure := storagev1.VolumeError{Time: metav1.Now(), Message: err.Error()}
		return errors.Join(err, a.patch(ctx, name, object{"status": object{errorField: failure}}, "status"))
	}
	return nil
}

func (a *attacher) attach(ctx context.Context, va *storagev1.VolumeAttachment) error {
	pv, err := a.volume(ctx, va)
	if err != nil {
		return err
	}
	capability, err := volumeCapability(pv)
	if err != nil {
		return err
	}
	nodeID, err := a.nodeID(ctx, va.Spec.NodeName)
	if err != nil {
		return err
	}
	marks := object{"finalizers": []string{finalizer}, "annotations": object{nodeIDKey: nodeID}}
	if err := a.patch(ctx, va.Name, object{"metadata": marks}); err != nil {
		return err
	}
	r, err := a.driver.ControllerPublishVolume(ctx, &csi.ControllerPublishVolumeRequest{VolumeId: pv.CSI.VolumeHandle,
		NodeId: nodeID, VolumeCapability: capability, Readonly: pv.CSI.ReadOnly, VolumeContext: pv.CSI.VolumeAttributes})
	if err != nil {
		return err
	}
	status := object{"attached": true, "attachmentMetadata": r.GetPublishContext(), "attachError": nil}
	return a.patch(ctx, va.Name, object{"status": status}, "status")
}

func (a *attacher) detach(ctx context.Context, va *storagev1.VolumeAttachment) error {
	if !slices.Contains(va.Finalizers, finalizer) { // the volume was never attached
		return nil
	}
	pv, err := a.volume(ctx, va)
	if err != nil {
		return err
	}
	if _, err := a.driver.ControllerUnpublishVolume(ctx, &csi.ControllerUnpublishVolumeRequest{
		VolumeId: pv.CSI.VolumeHandle, NodeId: va.Annotations[nodeIDKey]}); err != nil {
		return err
	}
	return a.patch(ctx, va.Name, object{"metadata": object{"finalizers": nil}})
}

// volume returns the specification of the PersistentVolume that a VolumeAttachment names.
func (a *attacher) volume(ctx context.Context, va *storagev1.VolumeAttachment) (*corev1.PersistentVolumeSpec, error) {
	name := va.Spec.Source.PersistentVolumeName
	if name == nil {
		return nil, errors.New("inline volumes are not supported")
	}
	pv, err := a.client.CoreV1().PersistentVolumes().Get(ctx, *name, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	return &pv.Spec, nil
}

// nodeID returns the ID that the driver's node plugin has registered for a node.
func (a *attacher) nodeID(ctx context.Context, name string) (string, error) {
	node, err := a.client.StorageV1().CSINodes().Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return "", err
	}
	for _, d := range node.Spec.Drivers {
		if d.Name == driverName {
			return d.NodeID, nil
		}
	}
	return "", fmt.Errorf("the driver is not registered on node %s", name)
}

func (a *attacher) patch(ctx context.Context, name string, change object, subresource ...string) error {
	text, err := json.Marshal(change)
	if err != nil {
		return err
	}
	_, err = a.client.StorageV1().VolumeAttachments().Patch(ctx, name, types.MergePatchType, text, metav1.PatchOptions{}, subresource...)
	return err
}

// volumeCapability translates the access modes with the library that the real sidecars use.
func volumeCapability(pv *corev1.PersistentVolumeSpec) (*csi.VolumeCapability, error) {
	mode, err := accessmodes.ToCSIAccessMode(pv.AccessModes, true)
	if err != nil {
		return nil, err
	}
	c := &csi.VolumeCapability{AccessMode: &csi.VolumeCapability_AccessMode{Mode: mode},
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: pv.CSI.FSType, MountFlags: pv.MountOptions}}}
	if pv.VolumeMode != nil && *pv.VolumeMode == corev1.PersistentVolumeBlock {
		c.AccessType = &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}}
	}
	return c, nil
}
