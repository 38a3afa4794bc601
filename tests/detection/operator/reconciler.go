package main

import (
	"context"
	"errors"
	"sync"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
	"sigs.k8s.io/controller-runtime/pkg/handler"
)

const (
	finalizer      = "example.com/cluster-role"
	nameLabel      = "example.com/database"
	namespaceLabel = "example.com/namespace"
	workers        = 4
)

type reconciler struct {
	client.Client               // reads from the cache
	live          client.Reader // reads from kube-apiserver
	bug           string

	passwords       sync.Map // by the Database's UID; only for replaced-password
	settingsCreated sync.Map // times by the Database's UID; only for stale-cache
}

func (r *reconciler) register(manager ctrl.Manager) error {
	builder := ctrl.NewControllerManagedBy(manager).
		For(&Database{}).
		Owns(&corev1.Secret{}).
		Owns(&corev1.ConfigMap{}).
		Owns(&appsv1.Deployment{}).
		WithOptions(controller.Options{MaxConcurrentReconciles: workers})
	if r.bug != leakedChild {
		// A former leader's late write can create a role after its Database has gone.
		builder.Watches(&rbacv1.ClusterRole{}, handler.EnqueueRequestsFromMapFunc(databaseOfRole))
	}
	return builder.Complete(r)
}

func (r *reconciler) Reconcile(ctx context.Context, request ctrl.Request) (ctrl.Result, error) {
	err := r.converge(ctx, request.NamespacedName)
	if errors.Is(err, errCacheBehind) {
		return ctrl.Result{RequeueAfter: cacheDelay}, nil
	}
	if err != nil && r.bug == droppedReconcile {
		ctrl.LoggerFrom(ctx).Error(err, "Cannot reconcile the Database")
		return ctrl.Result{}, nil
	}
	return ctrl.Result{}, err
}

func (r *reconciler) converge(ctx context.Context, key client.ObjectKey) error {
	db := &Database{}
	err := r.Get(ctx, key, db)
	if apierrors.IsNotFound(err) {
		// kube-apiserver can delete an object just after it has got its finalizer.
		return r.cleanUp(ctx, key)
	}
	if err != nil {
		return err
	}
	if !db.DeletionTimestamp.IsZero() {
		if err := r.cleanUp(ctx, key); err != nil {
			return err
		}
		if controllerutil.RemoveFinalizer(db, finalizer) {
			return client.IgnoreNotFound(r.Update(ctx, db))
		}
		return nil
	}
	if controllerutil.AddFinalizer(db, finalizer) {
		if err := r.Update(ctx, db); err != nil {
			return err
		}
	}
	return r.provision(ctx, db)
}

func (r *reconciler) cleanUp(ctx context.Context, key client.ObjectKey) error {
	err := r.deleteRole(ctx, key)
	if err != nil && r.bug == leakedChild {
		ctrl.LoggerFrom(ctx).Error(err, "Cannot delete the ClusterRole; not blocking the deletion")
		return nil
	}
	return err
}

func (r *reconciler) provision(ctx context.Context, db *Database) error {
	secret, isNew, err := r.ensureSecret(ctx, db)
	if err != nil {
		if r.bug != nilDereference {
			return err
		}
		ctrl.LoggerFrom(ctx).Error(err, "Cannot create the Secret")
	}
	if isNew || r.bug != missingChild {
		if err := r.ensureDeployment(ctx, db, secret); err != nil {
			return err
		}
	}
	if err := r.ensureRole(ctx, db); err != nil {
		return err
	}
	settings, err := r.ensureSettings(ctx, db)
	if err != nil {
		return err
	}
	changed := meta.SetStatusCondition(&db.Status.Conditions, metav1.Condition{
		Type:               "Provisioned",
		Status:             metav1.ConditionTrue,
		Reason:             "ChildrenCreated",
		ObservedGeneration: db.Generation,
	})
	if !changed && db.Status.Settings == settings {
		return nil
	}
	db.Status.Settings = settings
	return r.Status().Update(ctx, db)
}
