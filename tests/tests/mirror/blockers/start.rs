//! What blocks the start of a mirror.

use anyhow::Result;
use tidemark_tests::rigs::bucket::{done, records, run};

use super::{assert_blocked, assert_serves, with_orders};
use crate::mirror::status;

#[test]
fn a_source_that_is_down() -> Result<()> {
    with_orders(|east, west| {
        let new = west.cli();
        east.kill(1)?;
        for command in ["mirror check east", "mirror start east"] {
            assert_blocked(&new, command, &[&east.bootstrap()[0]]);
        }
        east.start_all()?;
        east.await_formed()?;
        done(&new, "mirror start east");
        done(&new, "mirror promote east");
        assert_serves(&new, &records(0..10), &[]);
        Ok(())
    })
}

#[test]
fn a_topic_that_exists_here() -> Result<()> {
    with_orders(|_, west| {
        let new = west.cli();
        done(&new, "topic create orders");
        for command in ["mirror check east", "mirror start east"] {
            assert_blocked(&new, command, &["orders: already exists here", "delete it"]);
        }
        done(&new, "topic delete orders --yes");
        done(&new, "mirror start east");
        done(&new, "mirror promote east");
        assert_serves(&new, &records(0..10), &[]);
        Ok(())
    })
}

#[test]
fn an_open_cluster() -> Result<()> {
    with_orders(|east, west| {
        let (old, new) = (east.cli(), west.cli());
        done(&old, "user grant shop --token --produce orders");
        for command in ["mirror check east", "mirror start east", "mirror start east --yes"] {
            assert_blocked(&new, command, &["the source has ACLs", "--allow-open"]);
        }
        run(&new, "topic describe orders").exits(3);
        done(&new, "mirror start east --access --allow-open");
        // A mirror that exists is not asked again.
        done(&new, "mirror alter east --throttle 10MB");
        done(&new, "mirror promote east");
        assert_serves(&new, &records(0..10), &["shop"]);
        Ok(())
    })
}

#[test]
fn a_start_that_drops_options() -> Result<()> {
    with_orders(|_, west| {
        let new = west.cli();
        let topics = || done(&new, "topic list -o name").text().to_owned();
        done(&new, "mirror start east --exclude prices");
        assert_blocked(
            &new,
            "mirror start east --throttle 9MB",
            &["--exclude 'prices'", "alter", "--yes"],
        );
        done(&new, "mirror alter east --throttle 9MB");
        assert_eq!((status(&new)["exclude"][0].as_str(), &*topics()), (Some("prices"), "orders\n"));
        done(&new, "mirror start east --yes");
        assert_eq!(topics(), "orders\nprices\n");
        done(&new, "mirror promote east");
        assert_serves(&new, &records(0..10), &[]);
        Ok(())
    })
}
