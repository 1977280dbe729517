//shim:for k8s.io/kubernetes/pkg/scheduler

package scheduler

import (
	"context"
	"time"

	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	configv1 "k8s.io/kube-scheduler/config/v1"
	"k8s.io/on-kontiki/harness"
)

// Scheduler takes no plugins.
type Scheduler struct {
	*harness.Controller
	StopEverything         <-chan struct{}
	Cache, SchedulingQueue view
}

type Option func(*Scheduler)

func New(ctx context.Context, client kubernetes.Interface, factory informers.SharedInformerFactory, _, _ any, options ...Option) (*Scheduler, error) {
	arguments := []any{client, factory.Core().V1().Nodes(), factory.Core().V1().Pods(), factory.Storage().V1().CSIDrivers()}
	scheduler := &Scheduler{harness.NewController("default-scheduler", arguments), ctx.Done(), view{ctx, client}, view{ctx, client}}
	for _, option := range options {
		option(scheduler)
	}
	return scheduler, nil
}

func NewInformerFactory(client kubernetes.Interface, resync time.Duration, _ any) informers.SharedInformerFactory {
	return informers.NewSharedInformerFactory(client, resync)
}

func WithKubeConfig(any) Option { return func(*Scheduler) {} }

// WithProfiles passes on the scores, which is all that Kontiki's profiles have.
func WithProfiles(profiles ...configv1.KubeSchedulerProfile) Option {
	var scores []map[string]any
	for _, profile := range profiles {
		entry := map[string]any{"schedulerName": profile.SchedulerName}
		for _, plugin := range profile.PluginConfig {
			if plugin.Name == "NodeResourcesFit" {
				entry["pluginConfig"] = []any{plugin}
			}
		}
		if profile.Plugins != nil {
			entry["plugins"] = map[string]any{"score": profile.Plugins.Score}
		}
		scores = append(scores, entry)
	}

	file := harness.WriteJSON(map[string]any{
		"apiVersion": configv1.SchemeGroupVersion.String(),
		"kind":       "KubeSchedulerConfiguration",
		"profiles":   scores,
	})
	return func(s *Scheduler) { s.Flags = append(s.Flags, "--scheduler-config="+file) }
}
