//! Lost and corrupt objects are reported, and a restore gets what is left.

use tidemark_bucket::{
    BucketError, Manifest, Moment, layout,
    restore::{Reach, Wanted},
    verify,
};

use crate::rig::{DIR, append, assert_holds, assert_reads, bucket, lead, planned, state_at};

#[tokio::test(start_paused = true)]
async fn a_partition_without_manifests_is_damaged_and_not_empty() {
    let (bucket, store) = bucket();
    let problems = async |number_min| {
        verify::partition(&bucket, DIR, number_min, false).await.unwrap().problems
    };
    assert_eq!(problems(0).await, []);
    assert!(matches!(problems(1).await[..], [BucketError::Missing { .. }]));

    append(&bucket, &mut lead(&bucket, DIR, 1).await, 2).await;
    for name in store.names(&layout::manifests(DIR)) {
        store.remove(&name);
    }
    // The data objects prove that there was one.
    assert!(matches!(problems(0).await[..], [BucketError::Missing { .. }]));
    let plan = planned(&bucket, |wanted| wanted.number_min = 1).await;
    assert!(matches!(plan.damage, Some(BucketError::Missing { .. })));
    assert_eq!((plan.state.end, plan.reach), (0, Reach::Copied(0)));
}

#[tokio::test(start_paused = true)]
async fn without_the_newest_manifest_a_restore_gets_the_one_before_and_says_so() {
    for is_lost in [true, false] {
        let (bucket, store) = bucket();
        let mut writer = lead(&bucket, DIR, 1).await;
        append(&bucket, &mut writer, 2).await;
        let mut next = Manifest::clone(writer.manifest());
        next.complete_ms = 5_000;
        writer.commit(next).await.unwrap();
        append(&bucket, &mut writer, 1).await;
        let (name, number) = (writer.name(), writer.manifest().number);
        if is_lost {
            store.remove(&name);
        } else {
            store.edit(&name, |content| content.truncate(50));
            state_at(&bucket, DIR, None).await.unwrap_err();
        }
        let plan = planned(&bucket, |wanted| wanted.number_min = number).await;
        assert_reads(&bucket, DIR, &plan.state, 0..4).await;
        assert_eq!(plan.reach, Reach::Copied(5_000));
        let damage = plan.damage.unwrap();
        assert!(damage.to_string().contains(&name), "{damage}");
        let verified = verify::partition(&bucket, DIR, number, true).await.unwrap();
        assert_eq!(verified.problems, [damage]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_listing_of_a_sweep_shows_what_is_missing_and_it_can_be_replaced() {
    let (bucket, store) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    append(&bucket, &mut writer, 12).await;
    let entries = bucket.entries(writer.manifest()).await.unwrap();
    let (lost, short) = (&entries[1], &entries[11]);
    let mut contents = Vec::new();
    for entry in [lost, short] {
        verify::read(&bucket, DIR, entry).await.unwrap();
        contents.push(bucket.store().get(entry.object.clone(), u64::MAX).await.unwrap().unwrap());
    }
    store.remove(&lost.object);
    store.edit(&short.object, |content| content.truncate(10));

    let listed = bucket.list(DIR).await.unwrap();
    let inspected = verify::inspect(&bucket, writer.manifest(), &listed).await.unwrap();
    let damaged: Vec<_> = inspected.damaged.iter().map(|(entry, _)| entry).collect();
    assert_eq!((inspected.present.len(), damaged), (10, vec![lost, short]));
    let mut next = Manifest::clone(writer.manifest());
    for ((entry, problem), content) in inspected.damaged.into_iter().zip(contents) {
        assert!(problem.is_damage() && verify::read(&bucket, DIR, &entry).await.is_err());
        let again = bucket.put_object(DIR, entry, content).await.unwrap();
        next.replace(&bucket, DIR, vec![again]).await.unwrap();
    }
    writer.commit(next).await.unwrap();
    assert_eq!(verify::partition(&bucket, DIR, 0, true).await.unwrap().problems, []);
    assert_holds(&bucket, DIR, 0..24).await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_earlier_manifest_shortens_the_history() {
    let (bucket, store) = bucket();
    let mut writer = lead(&bucket, DIR, 1).await;
    append(&bucket, &mut writer, 2).await;
    let (earlier, now_ms) = (writer.name(), writer.now_ms());
    let mut next = Manifest::clone(writer.manifest());
    next.start_over(4, Moment::new(now_ms, 0));
    writer.commit(next).await.unwrap();
    store.remove(&earlier);
    let before = async || planned(&bucket, |wanted| *wanted = Wanted::at(Some(now_ms - 1))).await;
    assert_eq!(before().await.damage, Some(BucketError::missing(&earlier)));

    let mut next = Manifest::clone(writer.manifest());
    let problems = next.forget_damaged_history(&bucket, DIR).await.unwrap();
    assert_eq!(problems, [BucketError::missing(&earlier)]);
    writer.commit(next).await.unwrap();
    assert_eq!(before().await.history_ms, Some(now_ms));
}
