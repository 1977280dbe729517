// A CSI driver whose volumes are directories in /disks, a tmpfs if they are inline, or /disks/device if they are
// block volumes. It prints each change.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"sync"
	"syscall"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

type driver struct {
	csi.UnimplementedIdentityServer
	csi.UnimplementedControllerServer
	csi.UnimplementedNodeServer
	mounted sync.Map
}

var rack = &csi.Topology{Segments: map[string]string{"disks.example.com/rack": "7"}}

func main() {
	listener, err := net.Listen("unix", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	server, d := grpc.NewServer(), &driver{}
	csi.RegisterIdentityServer(server, d)
	csi.RegisterControllerServer(server, d)
	csi.RegisterNodeServer(server, d)
	log.Fatal(server.Serve(listener))
}

func (*driver) Probe(context.Context, *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	return &csi.ProbeResponse{}, nil
}

func (*driver) GetPluginInfo(context.Context, *csi.GetPluginInfoRequest) (*csi.GetPluginInfoResponse, error) {
	return &csi.GetPluginInfoResponse{Name: "disks.example.com", VendorVersion: "1"}, nil
}

func (*driver) GetPluginCapabilities(context.Context, *csi.GetPluginCapabilitiesRequest) (*csi.GetPluginCapabilitiesResponse, error) {
	service := func(kind csi.PluginCapability_Service_Type) *csi.PluginCapability {
		return &csi.PluginCapability{Type: &csi.PluginCapability_Service_{Service: &csi.PluginCapability_Service{Type: kind}}}
	}
	return &csi.GetPluginCapabilitiesResponse{Capabilities: []*csi.PluginCapability{
		service(csi.PluginCapability_Service_CONTROLLER_SERVICE),
		service(csi.PluginCapability_Service_VOLUME_ACCESSIBILITY_CONSTRAINTS),
		{Type: &csi.PluginCapability_VolumeExpansion_{VolumeExpansion: &csi.PluginCapability_VolumeExpansion{
			Type: csi.PluginCapability_VolumeExpansion_ONLINE,
		}}},
	}}, nil
}

func (*driver) ControllerGetCapabilities(context.Context, *csi.ControllerGetCapabilitiesRequest) (*csi.ControllerGetCapabilitiesResponse, error) {
	rpc := func(kind csi.ControllerServiceCapability_RPC_Type) *csi.ControllerServiceCapability {
		return &csi.ControllerServiceCapability{Type: &csi.ControllerServiceCapability_Rpc{Rpc: &csi.ControllerServiceCapability_RPC{Type: kind}}}
	}
	return &csi.ControllerGetCapabilitiesResponse{Capabilities: []*csi.ControllerServiceCapability{
		rpc(csi.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME),
		rpc(csi.ControllerServiceCapability_RPC_EXPAND_VOLUME),
		rpc(csi.ControllerServiceCapability_RPC_GET_CAPACITY),
	}}, nil
}

func (*driver) GetCapacity(context.Context, *csi.GetCapacityRequest) (*csi.GetCapacityResponse, error) {
	return &csi.GetCapacityResponse{AvailableCapacity: 1 << 30}, nil
}

func (*driver) ControllerExpandVolume(_ context.Context, r *csi.ControllerExpandVolumeRequest) (*csi.ControllerExpandVolumeResponse, error) {
	return &csi.ControllerExpandVolumeResponse{CapacityBytes: r.CapacityRange.RequiredBytes, NodeExpansionRequired: true}, nil
}

func (*driver) CreateVolume(_ context.Context, r *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	if os.Mkdir("/disks/"+r.Name, 0o700) == nil {
		fmt.Println("create")
	}
	return &csi.CreateVolumeResponse{Volume: &csi.Volume{VolumeId: r.Name, AccessibleTopology: []*csi.Topology{rack}}}, nil
}

func (*driver) DeleteVolume(_ context.Context, r *csi.DeleteVolumeRequest) (*csi.DeleteVolumeResponse, error) {
	if _, err := os.Stat("/disks/" + r.VolumeId); err == nil {
		fmt.Println("delete")
	}
	return &csi.DeleteVolumeResponse{}, os.RemoveAll("/disks/" + r.VolumeId)
}

func (*driver) NodeGetInfo(context.Context, *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	return &csi.NodeGetInfoResponse{NodeId: "machine-1", MaxVolumesPerNode: 8, AccessibleTopology: rack}, nil
}

func (*driver) NodeGetCapabilities(context.Context, *csi.NodeGetCapabilitiesRequest) (*csi.NodeGetCapabilitiesResponse, error) {
	rpc := func(kind csi.NodeServiceCapability_RPC_Type) *csi.NodeServiceCapability {
		return &csi.NodeServiceCapability{Type: &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: kind}}}
	}
	return &csi.NodeGetCapabilitiesResponse{Capabilities: []*csi.NodeServiceCapability{
		rpc(csi.NodeServiceCapability_RPC_STAGE_UNSTAGE_VOLUME),
		rpc(csi.NodeServiceCapability_RPC_EXPAND_VOLUME),
	}}, nil
}

func (d *driver) NodeExpandVolume(_ context.Context, r *csi.NodeExpandVolumeRequest) (*csi.NodeExpandVolumeResponse, error) {
	if _, known := d.mounted.Load(r.VolumePath); !known {
		return nil, status.Error(codes.NotFound, "not published")
	}
	if r.CapacityRange.RequiredBytes > 1<<30 {
		return nil, status.Error(codes.OutOfRange, "too large")
	}
	fmt.Println("expand", r.CapacityRange.RequiredBytes, r.Secrets["password"])
	return &csi.NodeExpandVolumeResponse{}, nil
}

func (d *driver) NodeStageVolume(_ context.Context, r *csi.NodeStageVolumeRequest) (*csi.NodeStageVolumeResponse, error) {
	line := fmt.Sprintf("stage %s %s %s", r.PublishContext["device"], r.Secrets["password"], r.VolumeCapability.GetMount().GetMountFlags())
	return &csi.NodeStageVolumeResponse{}, d.mount(line, "/disks/"+r.VolumeId, r.StagingTargetPath)
}

func (d *driver) NodePublishVolume(_ context.Context, r *csi.NodePublishVolumeRequest) (*csi.NodePublishVolumeResponse, error) {
	if r.VolumeContext["csi.storage.k8s.io/serviceAccount.tokens"] == "" {
		return nil, errors.New("no token")
	}
	line := "publish " + r.VolumeContext["csi.storage.k8s.io/pod.name"]
	if r.VolumeCapability.GetBlock() != nil {
		file, err := os.OpenFile(r.TargetPath, os.O_CREATE, 0o600)
		if err != nil {
			return nil, err
		}
		file.Close()
		return &csi.NodePublishVolumeResponse{}, d.mount(line, "/disks/device", r.TargetPath)
	}
	if err := os.Mkdir(r.TargetPath, 0o700); err != nil && !os.IsExist(err) {
		return nil, err
	}
	return &csi.NodePublishVolumeResponse{}, d.mount(line, r.StagingTargetPath, r.TargetPath)
}

func (d *driver) NodeUnpublishVolume(_ context.Context, r *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	return &csi.NodeUnpublishVolumeResponse{}, d.unmount("unpublish", r.TargetPath)
}

func (d *driver) NodeUnstageVolume(_ context.Context, r *csi.NodeUnstageVolumeRequest) (*csi.NodeUnstageVolumeResponse, error) {
	return &csi.NodeUnstageVolumeResponse{}, d.unmount("unstage", r.StagingTargetPath)
}

func (d *driver) mount(line, source, target string) error {
	if _, known := d.mounted.LoadOrStore(target, true); known {
		return nil
	}
	fmt.Println(line)
	if source == "" {
		return syscall.Mount("tmpfs", target, "tmpfs", 0, "")
	}
	return syscall.Mount(source, target, "", syscall.MS_BIND, "")
}

func (d *driver) unmount(line, target string) error {
	if _, known := d.mounted.LoadAndDelete(target); !known {
		return nil
	}
	fmt.Println(line)
	return syscall.Unmount(target, 0)
}
