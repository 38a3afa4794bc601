package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

// cacheDelay is the time that the bug stale-cache allows the cache to catch up.
const cacheDelay = 3 * time.Second

var errCacheBehind = errors.New("the cache does not show the new ConfigMap yet")

// ensureSettings returns the generated name of the Database's only ConfigMap.
func (r *reconciler) ensureSettings(ctx context.Context, db *Database) (string, error) {
	switch r.bug {
	case duplicate:
		return r.settingsFromStatus(ctx, db)
	case staleCache:
		return r.settingsFromCache(ctx, db)
	}
	found, err := listSettings(ctx, r.Client, db)
	if err == nil && len(found) == 0 {
		found, err = listSettings(ctx, r.live, db)
	}
	if err != nil {
		return "", err
	}
	if len(found) == 0 {
		return r.createSettings(ctx, db)
	}
	// Even a live list misses a creation that is in flight. All copies keep the oldest.
	for _, surplus := range found[1:] {
		if err := r.Delete(ctx, &surplus); client.IgnoreNotFound(err) != nil {
			return "", err
		}
	}
	return found[0].Name, nil
}

// settingsFromStatus avoids stale reads and conflicts, but not a failure between its two writes.
func (r *reconciler) settingsFromStatus(ctx context.Context, db *Database) (string, error) {
	current := &Database{}
	if err := r.live.Get(ctx, client.ObjectKeyFromObject(db), current); err != nil {
		return "", err
	}
	if current.Status.Settings != "" {
		return current.Status.Settings, nil
	}
	name, err := r.createSettings(ctx, db)
	if err != nil {
		return "", err
	}
	patch := client.MergeFrom(db.DeepCopy())
	db.Status.Settings = name
	return name, r.Status().Patch(ctx, db, patch)
}

// settingsFromCache creates another ConfigMap if the cache lags by more than cacheDelay.
func (r *reconciler) settingsFromCache(ctx context.Context, db *Database) (string, error) {
	found, err := listSettings(ctx, r.Client, db)
	if err != nil {
		return "", err
	}
	if len(found) > 0 {
		return found[0].Name, nil
	}
	if at, ok := r.settingsCreated.Load(db.UID); ok && time.Since(at.(time.Time)) < cacheDelay {
		return "", errCacheBehind
	}
	name, err := r.createSettings(ctx, db)
	r.settingsCreated.Store(db.UID, time.Now())
	return name, err
}

// listSettings returns the Database's ConfigMaps, oldest first.
func listSettings(ctx context.Context, reader client.Reader, db *Database) ([]corev1.ConfigMap, error) {
	list := &corev1.ConfigMapList{}
	err := reader.List(ctx, list, client.InNamespace(db.Namespace), client.MatchingLabels(labelsOf(db)))
	found := slices.DeleteFunc(list.Items, func(each corev1.ConfigMap) bool {
		return !metav1.IsControlledBy(&each, db)
	})
	slices.SortFunc(found, func(a, b corev1.ConfigMap) int {
		return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), cmp.Compare(a.Name, b.Name))
	})
	return found, err
}

func (r *reconciler) createSettings(ctx context.Context, db *Database) (string, error) {
	settings := &corev1.ConfigMap{ObjectMeta: childMeta(db), Data: map[string]string{"name": db.Name}}
	settings.Name, settings.GenerateName = "", db.Name+"-settings-"
	if err := ctrl.SetControllerReference(db, settings, r.Scheme()); err != nil {
		return "", err
	}
	err := r.Create(ctx, settings)
	return settings.Name, err
}
